-- lua54.lua runs one script for lua54.go. It reads a Lua expression from each line: first
-- the arguments of EVAL, and then the replies to the script's commands. It writes 0 and
-- a command, or finally 1 and the script's reply.
--
-- Like Dragonfly, it defines unpack, passes scores and the time to the script as numbers,
-- and does not turn a float in the reply into an integer.

local function read() return load('return ' .. io.read('l'))() end

local function write(value)
  if type(value) == 'string' then
    io.write('string ', #value, '\n', value)
  elseif type(value) == 'number' then
    io.write(math.type(value), ' ', value, '\n')
  elseif type(value) ~= 'table' then
    io.write(value and 'integer 1\n' or 'nil\n')
  elseif value.err then
    io.write('error\n')
    write(value.err)
  else
    io.write('array ', #value, '\n')
    for _, element in ipairs(value) do
      write(element)
    end
  end
end

local INFINITE = {['inf'] = math.huge, ['-inf'] = -math.huge}

local function to_numbers(list, first, step)
  for i = first, #list, step do
    list[i] = tonumber(list[i]) or INFINITE[list[i]] or list[i]
  end
  return list
end

redis = {error_reply = function(text) return {err = text} end}
unpack = table.unpack

function redis.pcall(...)
  local command = {...}
  for i, arg in ipairs(command) do
    command[i] = math.type(arg) == 'float' and string.format('%.17g', arg) or arg
  end
  write(0)
  write(command)
  io.flush()
  local reply = read()
  if reply == 'OK' then
    return {ok = reply}
  elseif command[1] == 'ZSCORE' then
    return to_numbers({reply}, 1, 1)[1]
  elseif command[1] == 'TIME' then
    return to_numbers(reply, 1, 1)
  elseif string.find(table.concat(command, ' '), 'WITHSCORES') then
    return to_numbers(reply, 2, 2)
  end
  return reply
end

function redis.call(...)
  local reply = redis.pcall(...)
  return type(reply) == 'table' and reply.err and error(reply.err, 0) or reply
end

local args = read()
KEYS, ARGV = {unpack(args, 3, 2 + args[2])}, {unpack(args, 3 + args[2])}
local ok, reply = pcall(assert(load(args[1], '@script')))
write(1)
write(ok and reply or not ok and {err = reply})
io.flush()
