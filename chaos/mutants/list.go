package main

// A mutant is the library with one line broken, or with one property that two lines keep.
// killers.txt names the test of the gate that fails because of it.
type mutant struct {
	name  string
	edits []edit
}

// An edit replaces old by new in a file of the library. old occurs once there.
type edit struct{ file, old, new string }

const (
	luaAcquire = "internal/protocol/lua/server/acquire.lua"
	luaBallot  = "internal/protocol/lua/voter/acquire.lua"
	luaContend = "internal/protocol/lua/contend.lua"
	luaEnqueue = "internal/protocol/lua/enqueue.lua"
	luaRelease = "internal/protocol/lua/server/release.lua"
	luaJoint   = "internal/protocol/lua/server/joint.lua"
	luaLinger  = "internal/protocol/lua/linger.lua"
	luaQueue   = "internal/protocol/lua/queue.lua"
	luaShare   = "internal/protocol/lua/share.lua"
	luaStop    = "internal/protocol/lua/stop.lua"
	luaToken   = "internal/protocol/lua/server/token.lua"
	luaWaiters = "internal/protocol/lua/waiters.lua"
	luaRenew   = "internal/protocol/lua/renew.lua"
	leaseFile  = "internal/lease/lease.go"
	mailbox    = "internal/notify/mailbox.go"
	session    = "internal/notify/session.go"
	retainFile = "internal/lock/retain.go"
	grantFile  = "internal/lock/grant.go"
	awaitFile  = "internal/lock/await.go"
	handOff    = "internal/lock/handoff.go"
	claimFile  = "internal/lock/claim.go"
	freeFile   = "internal/lock/free.go"
	station    = "internal/lock/station.go"
	gateFile   = "internal/lock/gate.go"
	observing  = "internal/lock/observe.go"
)

var mutants = []mutant{
	{"the lock is taken from its holder", []edit{{luaAcquire,
		`'NX', 'PX', TTL)`, `'PX', TTL)`}}},
	{"a release does not check the holder", []edit{{luaRelease,
		"if holder ~= ID then\n", "if not holder then\n"}}},
	{"a release hands nothing on", []edit{{luaRelease,
		"if waiter and not waiter.reads and not waiter.limit then", "if false then"}, {luaRelease,
		"if not hand_off({now = now, last_used = LAST_USED}).held then", "if true then"}}},
	{"no waiter is told of its grant", []edit{{luaWaiters,
		"  redis.pcall('PUBLISH', channel(id), id .. ' ' .. round .. ' ' .. token .. ' ' .. LOCK)\n", ""}}},
	{"the last waiter is served first", []edit{{luaRelease,
		"lenient('ZRANGE', QUEUE, '0', '0')", "lenient('ZRANGE', QUEUE, '-1', '-1')"}}},
	{"readers pass writers that wait", []edit{{luaContend,
		"waiting == 0 and fits(shared) or", "fits(shared) or"}}},
	{"a writer is let in beside readers", []edit{{luaQueue,
		"if shared and waiter and not joins(", "if shared and waiter and share_of(waiter) and not joins("}}},
	{"a local hand-off gives no new token", []edit{{handOff,
		"return token + 1, token < g.last", "return token, token < g.last"}}},
	{"a wait that is cancelled passes no grant on", []edit{{claimFile,
		"if c.trace != debt.None {\n", "if false {\n"}, {mailbox, // which makes up for that
		"case n.Round > 0:", "case false:"}}},
	{"the mailbox is never closed", []edit{{mailbox, // each of these makes up for the other
		"if b.waiting == 0 && b.session != nil {", "if false {"}, {session,
		"if b.session == s && b.waiting == 0 {", "if false {"}}},
	{"the data of waiters never expires", []edit{{luaEnqueue,
		"redis.call('PEXPIRE', WAITERS, int(2 * life))", "local _"}}},
	{"dead waiters are never skipped", []edit{{luaWaiters,
		" and now >= asked and now - asked <= life * 1000) then", ") then"}, {luaWaiters,
		"if dead and #dead > 0 then", "if false then"}}},
	{"dead waiters are never dropped", []edit{{luaEnqueue,
		"  drop_dead(FEW)\n", ""}}},
	{"a lease counts as held beyond its deadline", []edit{{leaseFile,
		"if l.ended != nil || now.Before(l.deadline) {", "if now.Before(now.Add(1)) {"}}},
	{"a reader that expires ends the others' shares", []edit{{luaShare,
		"return redis.call('ZREM', READERS, '', unpack(expired))\n",
		"local n = redis.call('ZREM', READERS, '', unpack(expired))\n" +
			"  if n > 0 then redis.call('DEL', READERS) end\n  return n\n"}}},
	{"leases are not renewed in time", []edit{{leaseFile,
		"renewDivisor = 3", "renewDivisor = 1"}}},
	{"no try after subscribing", []edit{{session, // each of these makes up for the other
		"if !b.open.Swap(true) {", "if b.open.Store(true); false {"}, {claimFile,
		"polls := !told || !l.box.Open() || l.Interval > 0", "polls := l.Interval > 0"}}},
	{"who asks again does not find itself the holder", []edit{{luaContend,
		"if holder ~= ID and not free and", "if not free and"}}},
	{"a lease counts from the answer to its request", []edit{{grantFile,
		"}, c.sent)\n", "}, now)\n"}}},
	{"a renewed lease counts from the answer", []edit{{leaseFile,
		"	l.prolongLocked(sent, ttl)\n", "	l.prolongLocked(now, ttl)\n"}}},
	{"a renewal makes the key again", []edit{{luaRenew,
		"elseif holder == ID then\n  prolong(LOCK, TTL)\n", "elseif not holder or holder == ID then\n  redis.call('SET', LOCK, ID, 'PX', TTL)\n"}}},
	{"a renewal does not check the holder", []edit{{luaRenew,
		"elseif holder == ID then\n", "elseif holder then\n"}}},
	{"tokens have no floor", []edit{{luaAcquire,
		"if not last or", "if true or"}, {luaToken,
		"if not last or", "if true or"}}},
	{"a grant is revoked after telling", []edit{{luaWaiters,
		"if subscribed and id ~= ARGV[1] and subscribers(id) == 0 then", "if false then"}, {luaRelease,
		"      tell(waiter.id, waiter.round, token)\n", // and believe what PUBLISH says
		"      local text = waiter.id .. ' ' .. waiter.round .. ' ' .. token .. ' ' .. LOCK\n" +
			"      if redis.call('PUBLISH', channel(waiter.id), text) == 0 and waiter.subscribed then\n" +
			"        redis.call('DEL', LOCK)\n      end\n"}}},
	{"a replica says no", []edit{{luaShare,
		"local function only_on_master() lenient('ZREM', QUEUE, '') end", "local function only_on_master() end"}}},
	{"goroutines write together", []edit{{station,
		"return g.holders == 0\n", "return true\n"}}},
	{"a grant that others want stays", []edit{{station,
		"(g.spent || g.wanted || len(s.line) > 0)", "(g.spent || len(s.line) > 0)"}}},
	{"a claim goes on for nobody", []edit{{station,
		"!c.asking && !s.needs(c.mode) {", "false {"}}},
	{"readers join others though a writer waits", []edit{{station,
		"return !g.wanted && !g.unsure\n", "return true\n"}}},
	{"a reader does not look whether others wait", []edit{{grantFile,
		"g.quietAt.IsZero() || !recent || !renewed", "!recent && false"}}},
	{"the script for many locks hands nothing on", []edit{{luaJoint,
		"~= id or redis.call('ZCARD', QUEUE) > 0 then", "~= id then"}}},
	{"the script for many locks renews another's lease", []edit{{luaJoint,
		"if redis.call('GET', LOCK) ~= id or flagged(id, 'r') and",
		"if not redis.call('GET', LOCK) or flagged(id, 'r') and"}}},
	{"a recall is ignored", []edit{{retainFile,
		"if g.hears || g.listening { // else", "if false { // else"}}},
	{"a recall before the grant is forgotten", []edit{{grantFile,
		"g.wanted = c.called && c.listening", "g.wanted = false"}}},
	{"an idle lease is renewed for ever", []edit{{retainFile,
		"lapsed = l.grant == g && g.idle && !g.since.After(g.tick)", "lapsed = false"}, {retainFile,
		"if left := l.keep() - l.Clock.Since(g.since); left > 0 {", "if left := l.ttl; true {"}}},
	{"TryLock is false of an idle lock", []edit{{luaStop,
		"if ROUND == '0' and redis.call('ZCARD', QUEUE) == 0 and", "if false and"}}},
	{"a mailbox that breaks recalls nothing", []edit{{session,
		"	told = b.inOrderLocked()\n	return b.session == s\n", "	return b.session == s\n"}}},
	{"a token is used twice", []edit{{freeFile,
		"l.server.NewRelease(g.id, used)", "l.server.NewRelease(g.id, min(used, g.first))"}}},
	{"a lock that was recalled does not cool down", []edit{{retainFile,
		"	p.cooled = now.Add(p.pause)\n", ""}}},
	{"an early unlock frees the lock", []edit{{freeFile,
		"case l.MinHold > 0 && l.Clock.Until(ends) > 0:", "case false:"}}},
	{"a lock is handed off before MinHold", []edit{{handOff,
		"if l.MinHold > 0 || l.NoRenewal {", "if l.NoRenewal {"}}},
	{"a late request prolongs a lock that stays taken", []edit{{luaLinger,
		"local STAYS = string.gsub(ID, ':', ':0', 1)", "local STAYS = ID"}}},
	{"MaxWait ends no wait", []edit{{"internal/lock/news.go",
		"if o.MaxWait == 0 {", "if true {"}}},
	{"the context of DoAll outlives a lease", []edit{{"internal/lock/do.go",
		"bindings[i] = h.bind(cancel)", "bindings[i] = nil"}}},
	{"no Observer is told of the unlock of a lost lock", []edit{{observing,
		"		l.loses(left, err)\n	}\n", "		l.loses(left, err)\n		return\n	}\n"}}},
	{"an Observer is told twice that a lock is lost", []edit{{observing,
		"if left.hold.mourned.Swap(true) {", "if false {"}}},
	{"a release that is refused is not tried again", []edit{{"internal/cleanup/debts.go",
		"if answered || !now.Before(x.ends) {", "if true {"}}},
	{"a grant counts that no replica has", []edit{{
		"internal/protocol/acquire.go",
		"grant.NotDurable = l.durableGrant(copies)", "grant.NotDurable = nil"}}},
	{"a renewal counts that no replica has", []edit{{"internal/protocol/renew.go",
		"return waiting, durable(copies)", "return waiting, nil"}}},
	{"a grant by a message counts that no replica has", []edit{{claimFile,
		"s.Round == c.round && l.Replicas == 0 {", "s.Round == c.round {"}}},
	{"a waiter is handed a permit beyond the limit", []edit{{luaQueue,
		"redis.call('ZCARD', READERS) >= waiter.limit)", "false)"}}},
	{"a request gets a permit beyond the limit", []edit{{luaContend,
		"shared == SHARE and not full(shared)", "shared == SHARE"}}},
	{"a waiter for a permit gets it beside readers", []edit{{luaQueue,
		"return share_of(waiter) == value and\n", "return share_of(waiter) and\n"}}},
	{"the claim of a try polls", []edit{{station,
		"!c.asking && c.queues }", "!c.asking }"}}},
	{"the gate ignores its limit", []edit{{gateFile,
		"return g.limit - g.count(trying, asking, queued, held, kept, ending)", "return 1"}}},
	{"a permit goes to the last waiter", []edit{{gateFile,
		"		w = g.waiters[0]\n		g.waiters = dropFirst(g.waiters)\n",
		"		last := len(g.waiters) - 1\n		w, g.waiters = g.waiters[last], g.waiters[:last]\n"}}},
	{"a lost permit frees its slot at the gate", []edit{{gateFile,
		"			g.permits[kept].MoveToFront(p.element)\n",
		"			g.permits[kept].MoveToFront(p.element)\n			g.limit++\n"}}},
	{"a second Release succeeds", []edit{{"internal/lock/acquire.go",
		"return l.server.Explain(names[mode].unlocks, errReleased)", "_, _ = l, mode\n		return nil"}}},
	{"the expiry of a Lock without renewal is reported as a loss", []edit{{"internal/lock/renew.go",
		"g.holders > 0 && !l.expired(err);", "g.holders > 0;"}}},
	{"Wanted trusts a hint", []edit{{"internal/lock/wanted.go",
		"blocks, err = l.server.Blocks(ctx, g.id)", "blocks = true"}}},
	{"a minority grants the lock", []edit{{"internal/quorum/tally.go",
		"t.won = granted >= majority", "t.won = granted > 0"}}},
	{"a minority hands the lock off", []edit{{"internal/quorum/handoff.go",
		"== holds || !x.most(", "== holds || false && !x.most("}}},
	{"a server that has forgotten votes at once", []edit{{
		"internal/quorum/memory.go",
		"if left := q.quarantinedLocked(s); left > 0 {",
		"if left := q.quarantinedLocked(s); left > 0 && false {"}}},
	{"a vote does not look at the memory", []edit{{luaBallot,
		"if not remembers() then", "if false then"}}},
	{"a server votes that hides its run ID", []edit{{"internal/quorum/memory.go",
		"if said.Hidden != nil && !q.persistent {", "if false {"}}},
	{"a server that lacks a lease is not told of it", []edit{{
		"internal/quorum/post.go", "p.whenDueLocked(p.refillLocked)", ""}}},
	{"a vote of a lost ballot is not given back", []edit{{
		"internal/quorum/post.go", "p.whenDueLocked(p.concedeLocked)", ""}}},
	{"a hand-off by a minority is kept", []edit{{"internal/quorum/handoff.go",
		"if p.undo != nil && p.undo.Only >= fence {", "if true {"}}},
	{"refills end at a failed renewal, before the lease's deadline", []edit{{
		"internal/quorum/refill.go",
		"return p.foundLacking() && p.record.lacked <= x.checks.witnessed && !x.lost()",
		"return false"}}},
	{"a ballot waits no longer for a distant server", []edit{{"internal/quorum/vote.go",
		"time.Since(began) + latency(b.tally.pending)", "time.Since(began)"}}},
	{"a hand-off waits no longer for a distant server", []edit{{"internal/quorum/handoff.go",
		"splitTimeout+latency(x.quorum.servers)", "splitTimeout"}}},
}
