package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/warlock-go/warlock/dev/chaos/checker"
)

// A verdict is the outcome of a run: the checkers' report, plus statistics.
type verdict struct {
	*checker.Report
	Scenario       string
	Faults         int
	Stale          int    // requests rejected by the store
	LostFenced     int    // lost updates with fencing
	LostPlain      int    // lost updates without fencing
	HeldAtFailover int    // leases held when a master was killed
	LostInFailover int    // how many of those the new master lacked
	Invalid        string // why the run proves nothing, or empty if it is valid
	Took           time.Duration

	history *checker.History
}

// passed reports whether the run is valid and has no violations.
func (v *verdict) passed() bool { return v.Invalid == "" && len(v.Violations) == 0 }

// check checks safety only, because timing depends on the machine. With TLS, the TTL is long enough
// to also require that leases are kept. It adds leaks, the violations found at shutdown.
func (r *scenarioRun) check(leaks []checker.Violation) *verdict {
	h := r.recorder.History()
	v := &verdict{
		Report: checker.Safety(h), Scenario: r.name, Faults: r.faultCount, history: h,
	}
	v.checkStore(r.store, len(r.scenario.faults) == 0)
	if usesTLS(r.scenario.backend) {
		v.checkLeasesKept()
	}
	v.checkFailovers(r.failovers, r.load.Replicas)
	v.Violations = slices.Concat(v.Violations, r.workers.violations(), leaks)
	v.Invalid = r.invalid(v)
	v.Took = now().Since(h.Began)
	return v
}

// checkStore finds updates that were lost despite fencing. In a run without
// faults, it also finds unfenced lost updates and rejected requests.
func (v *verdict) checkStore(s *Store, calm bool) {
	f := &checker.Findings{Checker: "fencing"}
	v.LostFenced, v.LostPlain, v.Stale = s.lost()
	if calm && (v.LostPlain != 0 || v.Stale != 0) {
		f.Add(checker.AllKeys, "%d updates were lost and %d requests rejected without a fault",
			v.LostPlain, v.Stale)
	}
	if v.LostFenced != 0 {
		f.Add(checker.AllKeys, "%d updates were lost although they were fenced", v.LostFenced)
	}
	v.Violations = append(v.Violations, f.Violations...)
}

// checkLeasesKept finds lost leases, for a run whose faults justify none.
func (v *verdict) checkLeasesKept() {
	f := &checker.Findings{Checker: "kept"}
	for _, o := range v.history.Ops {
		if o.Lost != 0 {
			f.Add(o.Key, "%s (%s) lost its lease after %v", o, o.Kind, o.Lost.Since(o.Granted))
		}
	}
	v.Violations = append(v.Violations, f.Violations...)
}

// invalid returns why a run proves nothing, such as too few grants or faults or a
// lock kind that was never granted. It returns "" for a valid run.
func (r *scenarioRun) invalid(v *verdict) string {
	const (
		grantsPerSecond = 5
		faultEvery      = 20 * time.Second // a failover can take this long
	)
	if least := int(r.duration.Seconds() * grantsPerSecond); v.Grants < least {
		return fmt.Sprintf("%d grants, want at least %d", v.Grants, least)
	}
	least := max(1, int(r.duration/faultEvery))
	if len(r.scenario.faults) > 0 && v.Faults < least {
		return fmt.Sprintf("%d faults, want at least %d", v.Faults, least)
	}
	if r.scenario.load.Retains && v.Relocks == 0 {
		return "no lock was retained"
	}
	if usesTLS(r.scenario.backend) {
		outlasted := func(o *checker.Op) bool { return o.Checked.At.Since(o.Granted) > r.ttl() }
		switch {
		case r.closedIdle == 0:
			return "no idle connection was closed"
		case !slices.ContainsFunc(v.history.Ops, outlasted):
			return "no hold outlasted the TTL"
		}
	}
	for _, kind := range r.scenario.load.kinds() {
		if v.Kinds[kind]+v.Kinds[kind+checker.ReadSuffix] == 0 {
			return "no grant of a " + kind
		}
	}
	return ""
}

// save writes a history that has violations as JSON, along with porcupine's
// visualization of each affected key.
func (r *scenarioRun) save(v *verdict) error {
	if len(v.Violations) == 0 || r.keep == "" {
		return nil
	}
	if err := os.MkdirAll(r.keep, 0o777); err != nil {
		return err
	}
	scenario := strings.NewReplacer(",", "", " ", "-").Replace(r.name)
	name := filepath.Join(r.keep, fmt.Sprintf("%s-%d", scenario, r.seed))
	text, err := json.MarshalIndent(struct {
		*checker.History
		Violations []checker.Violation
	}{v.history, v.Violations}, "", " ")
	if err == nil {
		err = os.WriteFile(name+".json", text, 0o666)
	}
	drawn := make(map[int]bool)
	for _, x := range v.Violations {
		if x.Key != checker.AllKeys && !drawn[x.Key] {
			drawn[x.Key] = true
			err = errors.Join(err, v.history.Draw(x.Key, fmt.Sprintf("%s-%d.html", name, x.Key)))
		}
	}
	return err
}
