package protocol

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
)

// slot returns the hash slot of a key in a cluster: CRC-16/XMODEM of its hash
// tag, modulo 16384, by the Redis Cluster specification.
func slot(key string) uint16 {
	if _, rest, ok := strings.Cut(key, "{"); ok {
		if tag, _, ok := strings.Cut(rest, "}"); ok && tag != "" {
			key = tag
		}
	}
	var crc uint16
	for i := range len(key) {
		crc ^= uint16(key[i]) << 8
		for range 8 {
			if crc&0x8000 != 0 {
				crc = crc<<1 ^ 0x1021
			} else {
				crc <<= 1
			}
		}
	}
	return crc % 16384
}

func TestSlot(t *testing.T) { // expected values are from CLUSTER KEYSLOT
	for key, want := range map[string]uint16{
		"123456789": 12739, "foo": 12182, "{foo}bar": 12182, "a{foo}{bar}": 12182,
	} {
		if got := slot(key); got != want {
			t.Errorf("slot(%q) = %d, want %d", key, got, want)
		}
	}
}

// Promise: one slot. All keys of a lock are in the slot of the lock's key. No
// two locks share a key.
func TestPromiseOneSlot(t *testing.T) {
	owner := map[string]string{}
	all := []string{
		"invoice:42", "invoice:{42}", "invoice:{42}:lock", "{42}", "42", "a{b",
		"a{", "{{a}}", "{a}{b}", "}{a}",
		"größe", "a b", "a\x00b", ":", "warlock:{a}", "fence", strings.Repeat("k", 64<<10),
		"}", "a}b", "}{", "{}", "a{}b", "{}{a}", "warlock:{}:fence", "a:warlock:fence",
		"warlock:{a}b}:fence", "a}b:warlock:fence", "a}b:warlock:fence:000000",
	}
	for i := range 1000 {
		all = append(all, fmt.Sprintf("lock:%s", sha256.Sum256([]byte{byte(i), byte(i >> 8)})))
	}
	for _, key := range all {
		names, err := keys(key)
		if err != nil {
			t.Errorf("%.20q: %v", key, err)
			continue
		}
		if names[0] != key {
			t.Errorf("the key %.20q was changed to %.20q", key, names[0])
		}
		if fence, queue := KeyOf(names[1]), KeyOf(names[2]); fence != key || queue != key {
			t.Errorf("the companions of %.20q seem to belong to %.20q and %.20q", key, fence, queue)
		}
		for _, name := range names {
			if slot(name) != slot(key) {
				t.Errorf("%.20q is not in the slot of %.20q", name, key)
			}
			if other, taken := owner[name]; taken {
				t.Errorf("%.20q belongs to both %.20q and %.20q", name, other, key)
			}
			owner[name] = key
		}
	}
}

// Processes of different versions must agree on the names.
func TestCompanionNames(t *testing.T) {
	for key, want := range map[string]string{
		"invoice:42":        "warlock:{invoice:42}:fence",
		"invoice:{42}:lock": "invoice:{42}:lock:warlock:fence",
		"invoice:4}2":       "invoice:4}2:warlock:fence:149287",
	} {
		if got := Companion(key, ":fence"); got != want {
			t.Errorf("the fence of %q is %q, want %q", key, got, want)
		}
	}
}

func TestSalts(t *testing.T) {
	for want, n := range salts() {
		if salt := fmt.Sprint(n); len(salt) != saltLength || int(slot(salt)) != want {
			t.Fatalf("slot %d has the salt %s", want, salt)
		}
	}
}

func TestUnusableKeys(t *testing.T) {
	for key, want := range map[string]string{
		"":                         "key is empty",
		Companion("a}b", ":queue"): "another lock's queue",
		"warlock:{a}:fence":        "another lock's fence",
		"{a}:warlock:fence":        "another lock's fence",
	} {
		_, err := keys(key)
		if err == nil {
			t.Errorf("key %q was accepted", key)
			continue
		}
		if text := err.Error(); !strings.HasPrefix(text, prefix) || !strings.Contains(text, want) ||
			!strings.Contains(text, Quote(key)) && key != "" {
			t.Errorf("key %q: %q", key, text)
		}
	}
}

func TestQuoteCutsLongKeys(t *testing.T) {
	want := `"` + strings.Repeat("k", 128) + `"... (65536 bytes)`
	if got := Quote(strings.Repeat("k", 64<<10)); got != want {
		t.Errorf("got %s", got)
	}
}
