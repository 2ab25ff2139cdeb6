package sim

import (
	"math/rand/v2"
	"strings"

	"github.com/redis/go-redis/v9"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

// In some of the adversary's runs, a hook of every client prefixes its keys. In even slots the hook
// skips pipelines, so a request that is sent again in a pipeline would name another lock.

const (
	// A seed has such hooks if it is a multiple of hookedOneOf, and is not among the first of its
	// range. That spares the earlier fixed seeds.
	hookedOneOf     = 4
	firstHookedSeed = FirstAdversary + 1000
)

// drawHooks decides whether p has prefix hooks.
func (p *Plan) drawHooks() {
	if p.Seed < firstHookedSeed || p.Seed%hookedOneOf != 0 {
		return
	}
	p.HookPrefix = "app:"
	// One slot has a small main pool, which is a reason to use pipelines.
	p.FirstSlot = rand.New(rand.NewPCG(p.Seed, 37)).IntN(4)
}

// addPrefixHook adds the plan's prefix hook, if any. Later hooks see the servers' keys.
func (p *process) addPrefixHook(client *redis.Client) {
	switch {
	case p.plan.HookPrefix == "":
	case p.slot%2 == 0:
		redistest.Variants["hook without pipelines"](client, p.plan.HookPrefix)
	default:
		redistest.Prefixed(client, p.plan.HookPrefix)
	}
}

// nameOf returns a key as it is passed to the library. w.keys has it as the servers see it.
func (w *world) nameOf(key int) string { return strings.TrimPrefix(w.keys[key], w.plan.HookPrefix) }
