package main

// A mutant is the library with one line broken, or two if each would make up for
// the other. killers.txt names the test of the gate that catches it.
type mutant struct {
	name  string
	edits []edit
}

// An edit replaces old, which must occur exactly once in file, with new.
type edit struct{ file, old, new string }

const (
	luaAcquire   = "internal/protocol/lua/server/acquire.lua"
	luaContend   = "internal/protocol/lua/contend.lua"
	luaEnqueue   = "internal/protocol/lua/enqueue.lua"
	luaRelease   = "internal/protocol/lua/server/release.lua"
	luaMultiKey  = "internal/protocol/lua/server/multikey.lua"
	luaQueue     = "internal/protocol/lua/queue.lua"
	luaShare     = "internal/protocol/lua/share.lua"
	luaWaiters   = "internal/protocol/lua/waiters.lua"
	luaRenew     = "internal/protocol/lua/renew.lua"
	goLease      = "internal/lease/lease.go"
	goSubscriber = "internal/notify/subscriber.go"
	goSession    = "internal/notify/session.go"
	goRetain     = "internal/lock/retain.go"
	goGrant      = "internal/lock/grant.go"
	goHandOff    = "internal/lock/handoff.go"
	goReply      = "internal/lock/reply.go"
	goReleaser   = "internal/lock/releaser.go"
	goState      = "internal/lock/state.go"
	goGate       = "internal/lock/gate.go"
	goObserve    = "internal/lock/observe.go"
)

var mutants = []mutant{
	{"an acquisition overwrites the holder", []edit{{luaAcquire,
		`'NX', 'PX', TTL)`, `'PX', TTL)`}}},
	{"a release does not check the holder", []edit{{luaRelease,
		"if holder ~= ID then\n", "if not holder then\n"}}},
	{"a release does not hand off", []edit{{luaRelease,
		"if waiter and not waiter.reads and not waiter.limit then", "if false then"}, {luaRelease,
		"if not hand_off({now = now, last_used = LAST_USED}).held then", "if true then"}}},
	{"waiters are not notified of grants", []edit{{luaWaiters,
		"redis.pcall('PUBLISH', channel(id), id .. ' ' .. round .. ' ' .. token .. ' ' .. LOCK)", ""}}},
	{"the last waiter is served first", []edit{{luaRelease,
		"call_or_nil('ZRANGE', QUEUE, '0', '0')", "call_or_nil('ZRANGE', QUEUE, '-1', '-1')"}}},
	{"readers overtake waiting writers", []edit{{luaContend,
		"waiting == 0 and has_room(shared) or", "has_room(shared) or"}}},
	{"a writer is admitted alongside readers", []edit{{luaQueue,
		"waiter and not can_join(", "waiter and marker_for(waiter) and not can_join("}}},
	{"a local hand-off reuses the token", []edit{{goHandOff,
		"return token + 1, token < g.lastToken", "return token, token < g.lastToken"}}},
	{"a canceled wait does not release its grant", []edit{{"internal/lock/actions.go",
		"if a.pending.remote.state != cleanup.Clean {\n", "if false {\n"}, {goSubscriber,
		"case n.Round > 0:", "case false:"}}},
	{"the subscriber never stops", []edit{{goSubscriber,
		"if b.waiting == 0 && b.session != nil {", "if false {"}, {goSession,
		"if b.session == s && b.waiting == 0 {", "if false {"}}},
	{"waiter records never expire", []edit{{luaEnqueue,
		"redis.call('PEXPIRE', WAITERS, int(2 * ttl_ms))", "local _"}}},
	{"dead waiters are never skipped", []edit{{luaWaiters,
		" and\n    now >= last_seen and now - last_seen <= ttl_ms * 1000) then", ") then"}, {luaWaiters,
		"if dead and #dead > 0 then", "if false then"}}},
	{"dead waiters are never dropped", []edit{{luaEnqueue,
		"  drop_dead(SMALL_BATCH)\n", ""}}},
	{"a lease is valid past its deadline", []edit{{goLease,
		"if l.ended != nil || now.Before(l.deadline) {", "if now.Before(now.Add(1)) {"}}},
	{"an expired reader ends the other readers' leases", []edit{{luaShare,
		"return redis.call('ZREM', READERS, '', unpack(expired))\n",
		"local n = redis.call('ZREM', READERS, '', unpack(expired))\n" +
			"  if n > 0 then redis.call('DEL', READERS) end\n  return n\n"}}},
	{"leases are not renewed in time", []edit{{goLease,
		"renewDivisor = 3", "renewDivisor = 1"}}},
	{"no retry after subscribing", []edit{{goSession,
		"if !b.active.Swap(true) {", "if b.active.Store(true); false {"}, {goReply,
		"polls := !willNotify || !l.cfg.subscriber.Active() ||", "polls :="}}},
	{"a retry does not find that it holds the lock", []edit{{luaContend,
		"if holder ~= ID and not free and", "if not free and"}}},
	{"a new lease counts from the reply", []edit{{goGrant,
		"}, p.sent)\n", "}, now)\n"}}},
	{"a renewed lease counts from the reply", []edit{{goLease,
		"	l.advanceLocked(sent, ttl)\n", "	l.advanceLocked(now, ttl)\n"}}},
	{"a renewal re-creates the key", []edit{{luaRenew,
		"elseif holder == ID then\n  extend(LOCK, TTL)\n",
		"elseif not holder or holder == ID then\n  redis.call('SET', LOCK, ID, 'PX', TTL)\n"}}},
	{"a renewal does not check the holder", []edit{{luaRenew,
		"elseif holder == ID then\n", "elseif holder then\n"}}},
	{"tokens ignore the fence", []edit{{luaAcquire,
		"if not last or", "if true or"}, {"internal/protocol/lua/server/token.lua",
		"if not last or", "if true or"}}},
	{"a grant is revoked after its notification", []edit{{luaWaiters,
		"if subscribed and id ~= ARGV[1] and subscribers(id) == 0 then", "if false then"}, {luaRelease,
		"      notify(waiter.id, waiter.round, token)\n", // and trust the count from PUBLISH
		"      local text = waiter.id .. ' ' .. waiter.round .. ' ' .. token .. ' ' .. LOCK\n" +
			"      if redis.call('PUBLISH', channel(waiter.id), text) == 0 and waiter.subscribed then\n" +
			"        redis.call('DEL', LOCK)\n      end\n"}}},
	{"a replica refuses a request", []edit{{luaShare,
		"require_master() call_or_nil('ZREM', QUEUE, '') end", "require_master() end"}}},
	{"two goroutines write at once", []edit{{goState,
		"return g.holders == 0\n", "return true\n"}}},
	{"a wanted grant is not released", []edit{{goState,
		"(g.finished || g.wanted || len(s.waiters) > 0)", "(g.finished || len(s.waiters) > 0)"}}},
	{"an unneeded acquisition is not withdrawn", []edit{{goState,
		"!p.inFlight && !s.needs(p.mode) {", "false {"}}},
	{"local readers join although a writer waits", []edit{{goState,
		"return !g.wanted && !g.needsCheck\n", "return true\n"}}},
	{"a reader does not check for waiters", []edit{{goGrant,
		"g.noWaitersAt.IsZero() || !current || !usable", "!current && false"}}},
	{"the multi-key script does not hand off", []edit{{luaMultiKey,
		"~= id or redis.call('ZCARD', QUEUE) > 0 then", "~= id then"}}},
	{"the multi-key script renews another holder's lease", []edit{{luaMultiKey,
		"if redis.call('GET', LOCK) ~= id or has_flag(id, 'r') and",
		"if not redis.call('GET', LOCK) or has_flag(id, 'r') and"}}},
	{"a recall is ignored", []edit{{goRetain,
		"if s.recallable || g.subscribed {", "if false {"}}},
	{"a recall before the grant is forgotten", []edit{{goGrant,
		"g.wanted = p.signaled && p.subscribed", "g.wanted = false"}}},
	{"an idle lease is renewed forever", []edit{{goRetain,
		"l.state.grant == g && s.idle && !s.idleSince.After(s.renewalDue)", "false"}, {goRetain,
		"l.cfg.maxIdle() - l.cfg.Clock.Since(s.idleSince); left > 0 {", "l.cfg.ttl; true {"}}},
	{"TryLock fails on an idle lock", []edit{{"internal/protocol/lua/recall.lua",
		"if ROUND == '0' and redis.call('ZCARD', QUEUE) == 0 and", "if false and"}}},
	{"a disconnected subscriber recalls nothing", []edit{{goSession,
		"	waiters = b.inOrderLocked()\n	return b.session == s\n", "	return b.session == s\n"}}},
	{"a token is used twice", []edit{{goReleaser,
		"NewRelease(g.remote.id, used)", "NewRelease(g.remote.id, min(used, g.firstToken))"}}},
	{"a recalled lock does not cool down", []edit{{goRetain,
		"		s.cooldownEnd = now.Add(s.cooldown)\n", ""}}},
	{"an unlock ignores MinHold", []edit{{goReleaser,
		"if cfg.MinHold > 0 && g.uses > 0 {", "if false {"}}},
	{"a lock is handed off before MinHold", []edit{{goHandOff,
		"cfg.MinHold > 0 || cfg.NoRenewal {", "cfg.NoRenewal {"}}},
	{"a late request extends a minimum hold", []edit{{"internal/protocol/lua/minhold.lua",
		"local MIN_HOLD_ID = string.gsub(ID, ':', ':0', 1)", "local MIN_HOLD_ID = ID"}}},
	{"MaxWait is ignored", []edit{{"internal/lock/call.go",
		"if o.MaxWait == 0 {", "if true {"}}},
	{"the context of DoAll outlives a lease", []edit{{"internal/lock/do.go",
		"bindings[i] = h.bind(cancel)", "bindings[i] = nil"}}},
	{"the unlock of a lost lock emits no event", []edit{{goObserve,
		"		o.lost(ended, err)\n	}\n", "		o.lost(ended, err)\n		return\n	}\n"}}},
	{"a lost lease is reported twice", []edit{{goObserve,
		"if !ended.hold.lossReported.Swap(true) {", "if true {"}}},
	{"a failed release is not retried", []edit{{"internal/cleanup/queue.go",
		"if answered || !now.Before(p.expires) {", "if true {"}}},
	{"an unreplicated grant counts", []edit{{"internal/protocol/acquire.go",
		"grant.NotDurable = l.checkGrantDurable(wait)", "grant.NotDurable = nil"}}},
	{"an unreplicated renewal counts", []edit{{"internal/protocol/renew.go",
		"return waiting, checkDurable(wait)", "return waiting, nil"}}},
	{"an unreplicated grant notification counts", []edit{{goReply,
		"s.Round == p.round && l.cfg.Replicas == 0 {", "s.Round == p.round {"}}},
	{"a waiter is handed a permit beyond the limit", []edit{{luaQueue,
		"redis.call('ZCARD', READERS) >= waiter.limit)", "false)"}}},
	{"a request gets a permit beyond the limit", []edit{{luaContend,
		"shared == MARKER and not permits_full(shared)", "shared == MARKER"}}},
	{"a waiter gets a permit alongside readers", []edit{{luaQueue,
		"return marker_for(waiter) == value and\n", "return marker_for(waiter) and\n"}}},
	{"the acquisition of a try polls", []edit{{goState,
		"!p.inFlight && p.queued\n", "!p.inFlight\n"}}},
	{"the gate ignores its limit", []edit{{goGate,
		"return g.limit - g.count(trying, requesting, queued, held, pooled, ending)", "return 1"}}},
	{"a permit goes to the last waiter", []edit{{goGate,
		"		w = g.waiters[0]\n		g.waiters = dropFirst(g.waiters)\n",
		"		last := len(g.waiters) - 1\n		w, g.waiters = g.waiters[last], g.waiters[:last]\n"}}},
	{"a lost permit frees its slot at the gate", []edit{{goGate,
		"			g.permits[pooled].MoveToFront(p.element)\n",
		"			g.permits[pooled].MoveToFront(p.element)\n			g.limit++\n"}}},
	{"a second Release succeeds", []edit{{"internal/lock/bykey.go",
		"return l.backend.WrapError(opNames[mode].unlock, errReleased)", "_ = mode\n		return nil"}}},
	{"the expiry of a Lock without renewal is reported as a loss", []edit{{"internal/lock/renew.go",
		"g.holders > 0 && !l.cfg.isNormalExpiry(err);", "g.holders > 0;"}}},
	{"Wanted trusts a hint", []edit{{"internal/lock/wanted.go",
		"blocks, err = l.backend.Blocks(ctx, g.remote.id)", "blocks = true"}}},
	{"a minority grants the lock", []edit{{"internal/quorum/tally.go",
		"t.won = granted >= majority", "t.won = granted > 0"}}},
	{"a minority hands the lock off", []edit{{"internal/quorum/handoff.go",
		"== goalHold || !x.majorityOf(", "== goalHold || false && !x.majorityOf("}}},
	{"a server votes during its quarantine", []edit{{"internal/quorum/epoch.go",
		"q.quarantineLeftLocked(s); left > 0 {", "q.quarantineLeftLocked(s); left > 0 && false {"}}},
	{"a vote does not check the epoch", []edit{{"internal/protocol/lua/voter/acquire.lua",
		"if not epoch_matches() then", "if false then"}}},
	{"a server that hides its run ID votes", []edit{{"internal/quorum/epoch.go",
		"if info.RunIDHidden != nil && !q.persistent {", "if false {"}}},
	{"a server that lacks the lease is not repaired", []edit{{"internal/quorum/peer.go",
		"p.whenDueLocked(p.repairLocked)", ""}}},
	{"a vote for a lost ballot is not returned", []edit{{"internal/quorum/peer.go",
		"p.whenDueLocked(p.returnVoteLocked)", ""}}},
	{"a hand-off by a minority is kept", []edit{{"internal/quorum/handoff.go",
		"if p.voteReturn != nil && p.voteReturn.Only >= fence {", "if true {"}}},
	{"repairs stop after a failed renewal", []edit{{"internal/quorum/repair.go",
		"return p.foundLacking() && p.history.lacked <= x.terms.witnessed && !x.lost()",
		"return false"}}},
	{"a ballot does not allow for a distant server", []edit{{"internal/quorum/vote.go",
		"time.Since(began) + latency(b.tally.pending)", "time.Since(began)"}}},
	{"a hand-off does not allow for a distant server", []edit{{"internal/quorum/handoff.go",
		"splitTimeout+latency(x.quorum.servers)", "splitTimeout"}}},
}
