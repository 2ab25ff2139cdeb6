package main

import (
	"testing"

	"github.com/warlock-go/warlock/internal/test/redistest"
)

func TestUnknownFlagIsNamed(t *testing.T) {
	const tls = "unknown flag: --tls: …rediss://…"
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for line, says := range map[string]string{
			"--tls --cacert ca.pem ls": tls,
			"--cacert ca.pem --tls ls": tls,
			"--tls show k":             tls,
			"ls --tls":                 tls,
			"--nonsense show k":        "unknown flag: --nonsense: … (see warlock --help)",
			"-c show k":                "unknown shorthand flag: 'c'…",
			"--try run k -- true":      "unknown flag: --try: …after its name…",
			"ls --try":                 "unknown flag: --try (see warlock ls --help)",
			"--log nonsense --tls":     `unknown command "nonsense"…`,

			"--json --redis redis://:pw@db ls": "unknown flag: --json: …after its name…",
		} {
			begin(t, s, line).wait(exitUsage).reports(says)
		}
		// A command's flag may come first if it has a value.
		begin(t, s, "--ttl 1m run k -- true --tls").wait(0).prints("")
	})
}

func TestKeyFlagIsNotALocksKey(t *testing.T) {
	redistest.ParallelInBubble(t, func(t *testing.T, s *redistest.Server) {
		for _, line := range []string{
			"run --key k -- true", "run --key k true", "run --key k", "--key k show",
			"show --key=k", "wait --key k", "break --key k", "release --key k id",
		} {
			begin(t, s, line).wait(exitUsage).reports("…; --key is the TLS private key…")
		}
		begin(t, s, "show --key k a b").wait(exitUsage).reports("…2 arguments (see…")
		begin(t, s, "show").wait(exitUsage).reports("…0 arguments (see…")
	})
}
