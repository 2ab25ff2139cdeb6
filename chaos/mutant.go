package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/warlock-go/warlock/chaos/judge"
)

// A mutant is the library with one line broken, or with one property that two
// lines keep. Its workers are built with other files in place of the library's.
// Servers, faults and judges stay the same.
type mutant struct {
	name     string
	scenario string // the scenario in which a judge notices it, or onlySimulated
	edits    []edit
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
	mailbox    = "internal/wait/mailbox.go"
	session    = "internal/wait/session.go"
	retainFile = "internal/lock/retain.go"
	grantFile  = "internal/lock/grant.go"
	awaitFile  = "internal/lock/await.go"
	handOff    = "internal/lock/handoff.go"
	claimFile  = "internal/lock/claim.go"
	freeFile   = "internal/lock/free.go"
	station    = "internal/lock/station.go"
	observing  = "internal/lock/observe.go"
)

var mutants = []mutant{
	{"the lock is taken from its holder", "calm", []edit{{luaAcquire,
		`'NX', 'PX', TTL)`, `'PX', TTL)`}}},
	{"a release does not check the holder", "calm", []edit{{luaRelease,
		"if holder ~= ID then\n", "if not holder then\n"}}},
	{"a release hands nothing on", "calm", []edit{{luaRelease,
		"if waiter and not waiter.reads and not waiter.limit then", "if false then"}, {luaRelease,
		"if not hand_off({now = now, last_used = LAST_USED}).held then", "if true then"}}},
	{"no waiter is told of its grant", "calm", []edit{{luaWaiters,
		"  redis.pcall('PUBLISH', channel(id), id .. ' ' .. round .. ' ' .. token .. ' ' .. LOCK)\n", ""}}},
	{"the last waiter is served first", "calm", []edit{{luaRelease,
		"lenient('ZRANGE', QUEUE, '0', '0')", "lenient('ZRANGE', QUEUE, '-1', '-1')"}}},
	{"readers pass writers that wait", "calm", []edit{{luaContend,
		"waiting == 0 and fits(shared) or", "fits(shared) or"}}},
	{"a writer is let in beside readers", "calm", []edit{{luaQueue,
		"if shared and waiter and not joins(", "if shared and waiter and share_of(waiter) and not joins("}}},
	{"a local hand-off gives no new token", "calm", []edit{{handOff,
		"return token + 1, token < g.last", "return token, token < g.last"}}},
	{"a wait that is cancelled passes no grant on", "calm", []edit{{claimFile,
		"if c.trace != debt.None {\n", "if false {\n"}, {mailbox, // which makes up for that
		"case n.Round > 0:", "case false:"}}},
	{"the mailbox is never closed", "calm", []edit{{mailbox, // each of these makes up for the other
		"if b.waiting == 0 && b.session != nil {", "if false {"}, {session,
		"if b.session == s && b.waiting == 0 {", "if false {"}}},
	{"the data of waiters never expires", "crash", []edit{{luaEnqueue,
		"redis.call('PEXPIRE', WAITERS, int(2 * life))", "local _"}}},
	{"dead waiters are never skipped", "stop", []edit{{luaWaiters,
		" and now >= asked and now - asked <= life * 1000) then", ") then"}, {luaWaiters,
		"if dead and #dead > 0 then", "if false then"}}},
	{"dead waiters are never dropped", onlySimulated, []edit{{luaEnqueue,
		"  drop_dead(FEW)\n", ""}}},
	{"a lease counts as held beyond its deadline", "stop", []edit{{leaseFile,
		"if l.ended != nil || now.Before(l.deadline) {", "if now.Before(now.Add(1)) {"}}},
	{"a reader that expires ends the others' shares", "readers", []edit{{luaShare,
		"return redis.call('ZREM', READERS, '', unpack(expired))\n",
		"local n = redis.call('ZREM', READERS, '', unpack(expired))\n" +
			"  if n > 0 then redis.call('DEL', READERS) end\n  return n\n"}}},
	{"leases are not renewed in time", "readers", []edit{{leaseFile,
		"renewDivisor = 3", "renewDivisor = 1"}}},
	{"no try after subscribing", "churn", []edit{{session, // each of these makes up for the other
		"if !b.open.Swap(true) {", "if b.open.Store(true); false {"}, {claimFile,
		"if !told || !l.box.Open() || l.Interval > 0 {", "if l.Interval > 0 {"}}},
	{"who asks again does not find itself the holder", "churn", []edit{{luaContend,
		"if holder ~= ID and not free and", "if not free and"}}},
	{"a lease counts from the answer to its request", "slow", []edit{{grantFile,
		"}, c.sent)\n", "}, now)\n"}}},
	{"a renewed lease counts from the answer", "slow", []edit{{leaseFile,
		"	l.prolongLocked(sent, ttl)\n", "	l.prolongLocked(now, ttl)\n"}}},
	{"a renewal makes the key again", "deleted", []edit{{luaRenew,
		"elseif holder == ID then\n  prolong(LOCK, TTL)\n", "elseif not holder or holder == ID then\n  redis.call('SET', LOCK, ID, 'PX', TTL)\n"}}},
	{"a renewal does not check the holder", "deleted", []edit{{luaRenew,
		"elseif holder == ID then\n", "elseif holder then\n"}}},
	{"tokens have no floor", "clock", []edit{{luaAcquire,
		"if not last or", "if true or"}, {luaToken,
		"if not last or", "if true or"}}},
	{"a grant is revoked after telling", "moved", []edit{{luaWaiters,
		"if subscribed and id ~= ARGV[1] and subscribers(id) == 0 then", "if false then"}, {luaRelease,
		"      tell(waiter.id, waiter.round, token)\n", // and believe what PUBLISH says
		"      local text = waiter.id .. ' ' .. waiter.round .. ' ' .. token .. ' ' .. LOCK\n" +
			"      if redis.call('PUBLISH', channel(waiter.id), text) == 0 and waiter.subscribed then\n" +
			"        redis.call('DEL', LOCK)\n      end\n"}}},
	{"a replica says no", onlySimulated, []edit{{luaShare,
		"local function only_on_master() lenient('ZREM', QUEUE, '') end", "local function only_on_master() end"}}},
	{"goroutines write together", onlySimulated, []edit{{station,
		"return g.holders == 0\n", "return true\n"}}},
	{"a grant that others want stays", onlySimulated, []edit{{station,
		"(g.spent || g.wanted || len(s.line) > 0)", "(g.spent || len(s.line) > 0)"}}},
	{"a claim goes on for nobody", onlySimulated, []edit{{station,
		"!c.asking && !s.needs(c.mode) {", "false {"}}},
	{"readers join others though a writer waits", onlySimulated, []edit{{station,
		"return !g.wanted && !g.unsure\n", "return true\n"}}},
	{"a reader does not look whether others wait", onlySimulated, []edit{{grantFile,
		"g.quietAt.IsZero() || !recent || !renewed", "!recent && false"}}},
	{"the script for many locks hands nothing on", onlySimulated, []edit{{luaJoint,
		"~= id or flagged(id, 'r') or redis.call('ZCARD', QUEUE) > 0 then", "~= id or flagged(id, 'r') then"}}},
	{"the script for many locks renews another's lease", onlySimulated, []edit{{luaJoint,
		"if redis.call('GET', LOCK) ~= id or flagged(id, 'r') and",
		"if not redis.call('GET', LOCK) or flagged(id, 'r') and"}}},
	{"a recall is ignored", onlySimulated, []edit{{retainFile,
		"if g.hears || g.listening { // else", "if false { // else"}}},
	{"a recall before the grant is forgotten", onlySimulated, []edit{{grantFile,
		"g.wanted = c.called && c.listening", "g.wanted = false"}}},
	{"an idle lease is renewed for ever", onlySimulated, []edit{{retainFile,
		"lapsed = l.grant == g && g.idle && !g.since.After(g.tick)", "lapsed = false"}, {retainFile,
		"if left := l.keep() - l.Clock.Since(g.since); left > 0 {", "if left := l.ttl; true {"}}},
	{"TryLock is false of an idle lock", onlySimulated, []edit{{luaStop,
		"if ROUND == '0' and redis.call('ZCARD', QUEUE) == 0 and", "if false and"}}},
	{"a mailbox that breaks recalls nothing", onlySimulated, []edit{{session,
		"	told = b.inOrderLocked()\n	return b.session == s\n", "	return b.session == s\n"}}},
	{"a token is used twice", onlySimulated, []edit{{freeFile,
		"r := l.server.NewRelease(g.id, used)", "r := l.server.NewRelease(g.id, min(used, g.first))"}}},
	{"a lock that was recalled does not cool down", onlySimulated, []edit{{retainFile,
		"	p.cooled = now.Add(p.pause)\n", ""}}},
	{"an early unlock frees the lock", onlySimulated, []edit{{freeFile,
		"left := l.Clock.Until(ends)", "left := 0"}}},
	{"a lock is handed off before MinHold", onlySimulated, []edit{{handOff,
		"if l.MinHold > 0 || l.NoRenewal {", "if l.NoRenewal {"}}},
	{"a late request prolongs a lock that stays taken", onlySimulated, []edit{{luaLinger,
		"local STAYS = string.gsub(ID, ':', ':0', 1)", "local STAYS = ID"}}},
	{"MaxWait ends no wait", onlySimulated, []edit{{"internal/lock/news.go",
		"if o.MaxWait == 0 {", "if true {"}}},
	{"the context of DoAll outlives a lease", onlySimulated, []edit{{"internal/lock/do.go",
		"func() { cancel(context.Cause(held)) })", "func() {})"}}},
	{"no Observer is told of the unlock of a lost lock", onlySimulated, []edit{{observing,
		"		l.loses(left, err)\n	}\n", "		l.loses(left, err)\n		return\n	}\n"}}},
	{"an Observer is told twice that a lock is lost", onlySimulated, []edit{{observing,
		"if left.hold.mourned.Swap(true) {", "if false {"}}},
	{"a release that is refused is not tried again", "refused", []edit{{"internal/debt/debts.go",
		"if answered || !now.Before(x.ends) {", "if true {"}}},
	{"a grant counts that no replica has", "sentinel, replicas", []edit{{
		"internal/protocol/acquire.go",
		"grant.NotDurable = l.durableGrant(copies)", "grant.NotDurable = nil"}}},
	{"a renewal counts that no replica has", onlySimulated, []edit{{"internal/protocol/renew.go",
		"return waiting, durable(copies)", "return waiting, nil"}}},
	{"a grant by a message counts that no replica has", onlySimulated, []edit{{claimFile,
		"s.Round == c.round && l.Replicas == 0 {", "s.Round == c.round {"}}},
	{"a waiter is handed a permit beyond the limit", onlySimulated, []edit{{luaQueue,
		"redis.call('ZCARD', READERS) >= waiter.limit)", "false)"}}},
	{"a request gets a permit beyond the limit", onlySimulated, []edit{{luaContend,
		"shared == SHARE and not full(shared)", "shared == SHARE"}}},
	{"a waiter for a permit gets it beside readers", onlySimulated, []edit{{luaQueue,
		"return share_of(waiter) == value and\n", "return share_of(waiter) and\n"}}},
	{"a lost permit is handed on", onlySimulated, []edit{{station, // each makes up for the other
		"			s.lost = slices.Delete(s.lost, i, i+1)\n			do = s.sendBack(g, do)\n",
		"			s.lost = slices.Delete(s.lost, i, i+1)\n			if s.limit > 0 {\n				s.grant = g\n" +
			"			} else {\n				do = s.sendBack(g, do)\n			}\n"}, {awaitFile,
		"w.hold == nil || w.hold.grant.lease.Err() == nil {", "true {"}}},
	{"the claim of a try polls for a permit", onlySimulated, []edit{{station,
		"!c.asking && c.queues }", "!c.asking }"}}},
	{"a minority grants the lock", "quorum, calm", []edit{{"internal/quorum/tally.go",
		"t.won = granted >= majority", "t.won = granted > 0"}}},
	{"a minority hands the lock off", "quorum, calm", []edit{{"internal/quorum/handoff.go",
		"== holds || !x.most(", "== holds || false && !x.most("}}},
	{"a server that has forgotten votes at once", "quorum, restart", []edit{{
		"internal/quorum/memory.go",
		"if left := q.quarantinedLocked(s); left > 0 {",
		"if left := q.quarantinedLocked(s); left > 0 && false {"}}},
	{"a vote does not look at the memory", onlySimulated, []edit{{luaBallot,
		"if not remembers() then", "if false then"}}},
	{"a server votes that hides its run ID", onlySimulated, []edit{{"internal/quorum/memory.go",
		"if said.Hidden != nil && !q.persistent {", "if false {"}}},
	{"a server that lacks a lease is not told of it", "quorum, restart", []edit{{
		"internal/quorum/post.go", "p.whenDueLocked(p.refillLocked)", ""}}},
	{"a vote of a lost ballot is not given back", "quorum, calm", []edit{{
		"internal/quorum/post.go", "p.whenDueLocked(p.concedeLocked)", ""}}},
	{"a hand-off by a minority is kept", onlySimulated, []edit{{"internal/quorum/handoff.go",
		"if p.undo != nil && p.undo.Only >= fence {", "if true {"}}},
}

// onlySimulated is the scenario of a mutant that only the simulation catches.
const onlySimulated = "simulation"

const library = "github.com/warlock-go/warlock"

// runMutants runs the mutants whose names contain only, each in its scenario.
// It fails if no judge catches a mutant.
func runMutants(ctx context.Context, only string, p *plan, stdout, stderr io.Writer) error {
	chosen, err := prepareMutants(ctx, only)
	if err != nil {
		return err
	}
	defer os.RemoveAll(chosen.dir)
	fmt.Fprintf(stdout, seedLine, p.seed, p.duration)
	uncaught, err := huntAll(ctx, chosen.chosen, chosen.source, chosen.dir, p, stdout, stderr)
	if err == nil && len(uncaught) > 0 {
		err = fmt.Errorf("not caught with seed %d: %s", p.seed, strings.Join(uncaught, "; "))
	}
	return err
}

// mutantsToBuild are mutants, and what it takes to build them.
type mutantsToBuild struct {
	chosen      []mutant
	source, dir string // the library's source, and a folder that the caller removes
}

// prepareMutants returns the mutants whose names contain only.
func prepareMutants(ctx context.Context, only string) (m mutantsToBuild, err error) {
	if m.chosen, err = chooseMutants(only); err != nil {
		return m, err
	}
	if m.source, err = sourceOf(ctx, library); err != nil {
		return m, err
	}
	m.dir, err = os.MkdirTemp("", "warlock-mutants-")
	return m, err
}

// huntAll builds each mutant in dir and hunts it. It writes a table of them, and
// returns the names of those that no judge has caught.
func huntAll(
	ctx context.Context, chosen []mutant, source, dir string, p *plan, stdout, stderr io.Writer,
) (uncaught []string, err error) {
	t := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(t, "mutant\tscenario\tcaught by\ttries")
	for _, m := range chosen {
		if m.scenario == onlySimulated {
			continue
		}
		program, err := m.build(ctx, source, dir)
		if err != nil {
			return nil, err
		}
		h, err := m.hunt(ctx, &plan{seed: p.seed, duration: p.duration, program: program}, stderr)
		if err != nil {
			return nil, fmt.Errorf("mutant %q: %w", m.name, err)
		}
		if len(h.judges) == 0 {
			uncaught = append(uncaught, m.name)
		}
		by := cmp.Or(strings.Join(h.judges, ", "), "NOBODY")
		fmt.Fprintf(stderr, "%-50s %s\n", m.name, by)
		fmt.Fprintf(t, "%s\t%s\t%s\t%d\n", m.name, m.scenario, by, h.tries)
	}
	_ = t.Flush() // fails only if stdout does
	return uncaught, nil
}

// chooseMutants returns the mutants whose names contain part.
func chooseMutants(part string) (chosen []mutant, err error) {
	for _, m := range mutants {
		if strings.Contains(m.name, part) {
			chosen = append(chosen, m)
		}
	}
	if len(chosen) == 0 {
		return nil, fmt.Errorf("no mutant has %q in its name", part)
	}
	return chosen, nil
}

// A huntResult says which judges caught a mutant, and after how many runs.
type huntResult struct {
	judges []string
	tries  int
}

// hunt runs a mutant until a judge catches it, up to 5 times with seeds that
// follow. It returns the judges that caught it.
func (m *mutant) hunt(ctx context.Context, p *plan, stderr io.Writer) (h huntResult, err error) {
	chosen, err := choose(m.scenario)
	if err != nil {
		return h, err
	}
	const most = 5
	for h.tries = 1; ; h.tries++ {
		bar := newBar(m.scenario, p.duration, stderr)
		p.progress = bar.show
		v, err := chosen[0].run(ctx, p)
		bar.end()
		if err != nil {
			return h, err
		}
		for _, x := range v.Violations {
			if x.Judge != judge.Undecided && !slices.Contains(h.judges, x.Judge) {
				h.judges = append(h.judges, x.Judge)
			}
		}
		if len(h.judges) > 0 || h.tries == most {
			return h, nil
		}
		p.seed++
	}
}

// sourceOf returns the folder of a package's source.
func sourceOf(ctx context.Context, pkg string) (string, error) {
	out, err := output(exec.CommandContext(ctx, "go", "list", "-f", "{{.Dir}}", pkg))
	if err != nil {
		return "", fmt.Errorf("mutants are built from source: %w", err)
	}
	return strings.TrimSpace(string(out)), nil
}

// apply returns the edit's file with the edit, given its text.
func (e *edit) apply(text []byte) ([]byte, error) {
	if n := bytes.Count(text, []byte(e.old)); n != 1 {
		return nil, fmt.Errorf("%q occurs %d times in %s, and not once", e.old, n, e.file)
	}
	return bytes.Replace(text, []byte(e.old), []byte(e.new), 1), nil
}

// broken returns the edited files of the library, by name.
func (m *mutant) broken(source string) (map[string][]byte, error) {
	files := make(map[string][]byte)
	for _, e := range m.edits {
		text, known := files[e.file]
		var err error
		if !known {
			if text, err = os.ReadFile(filepath.Join(source, e.file)); err != nil {
				return nil, err
			}
		}
		if files[e.file], err = e.apply(text); err != nil {
			return nil, err
		}
	}
	return files, nil
}

// build builds this program with the mutant, and returns its path.
func (m *mutant) build(ctx context.Context, source, dir string) (program string, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("mutant %q: %w", m.name, err)
		}
	}()
	files, err := m.broken(source)
	if err != nil {
		return "", err
	}
	replace := make(map[string]string)
	for name, text := range files {
		file := filepath.Join(dir, strconv.Itoa(len(replace)))
		if err := os.WriteFile(file, text, 0o666); err != nil {
			return "", err
		}
		replace[filepath.Join(source, name)] = file
	}
	overlay, program := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "chaos")
	list, err := json.Marshal(map[string]any{"Replace": replace})
	if err == nil {
		err = os.WriteFile(overlay, list, 0o666)
	}
	if err != nil {
		return "", err
	}
	args := []string{"build", "-overlay", overlay, "-o", program, library + "/chaos"}
	_, err = output(exec.CommandContext(ctx, "go", args...))
	return program, err
}

// output returns the output of a command. Its error has what the command wrote
// to standard error.
func output(cmd *exec.Cmd) ([]byte, error) {
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", strings.Join(cmd.Args, " "), err, stderr.Bytes())
	}
	return out, err
}
