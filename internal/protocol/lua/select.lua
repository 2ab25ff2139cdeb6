-- select.lua moves the script to the client's database, because the program may have
-- left the connection on another. DB is "" if that is impossible or unknown.
--
-- Uses: DB

if DB ~= '' then
  redis.pcall('SELECT', DB) -- a denial must not stop the locks
end
