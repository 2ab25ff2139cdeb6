package protocol

import (
	"strconv"
	"strings"
	"sync"
)

// A cluster puts a key in one of 16384 slots, by the CRC of its hash tag. The tag is the text
// between the first '{' and the next '}'. If that is empty or missing, the whole key is hashed.
const slots = 16384

// tagOf returns the part of key that a cluster hashes: its hash tag, or all of it.
func tagOf(key string) string {
	_, rest, _ := strings.Cut(key, "{")
	if end := strings.Index(rest, "}"); end > 0 {
		return rest[:end]
	}
	return key
}

func hasTag(key string) bool { return tagOf(key) != key }

// crc16 continues the CRC-16/XMODEM crc over text.
func crc16(crc uint16, text string) uint16 {
	for i := range len(text) {
		x := crc>>8 ^ uint16(text[i])
		x ^= x >> 4
		crc = crc<<8 ^ x<<12 ^ x<<5 ^ x
	}
	return crc
}

const saltLength = 6

// saltFor returns the lowest six-digit number for which key + rest + salt is in the slot of key.
// key + rest must have no hash tag.
//
// The CRC is linear: that of a name with a salt is that of the name with zero bytes in its place,
// XOR that of the salt. So the salt can be looked up.
func saltFor(key, rest string) string {
	want := crc16(0, key)
	unsalted := crc16(want, rest+strings.Repeat("\x00", saltLength))
	return strconv.Itoa(int(salts()[(want^unsalted)%slots]))
}

// salts returns the lowest six-digit number in each slot.
var salts = sync.OnceValue(func() *[slots]int32 {
	table := new([slots]int32)
	for n, found := 100_000, 0; found < slots; n++ {
		if slot := crc16(0, strconv.Itoa(n)) % slots; table[slot] == 0 {
			table[slot] = int32(n)
			found++
		}
	}
	return table
})
