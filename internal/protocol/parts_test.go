package protocol_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	included = regexp.MustCompile(`(?m)^--include (.*)$`)
	usesLine = regexp.MustCompile(`(?m)^-- Uses:(.*\n(?:--   .*\n)*)`)
	luaName  = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	ofLua    = strings.Fields(`and break do else elseif end false for function if in local nil not or
		return then true while ARGV KEYS error ipairs math pcall redis string tonumber type unpack`)
)

// Each part of a script says what it takes from other files, apart from the names in lock.lua and
// values.lua. Each script declares that before it includes the part.
func TestPartsNameWhatTheyUse(t *testing.T) {
	common, _ := namesOf(readLua(t, "lock.lua") + readLua(t, "values.lua"))
	files, _ := filepath.Glob("lua/*.lua")
	more, _ := filepath.Glob("lua/*/*.lua")
	parts := make(map[string][]string) // what each uses
	for _, file := range append(files, more...) {
		source, before := readLua(t, file[len("lua/"):]), ""
		for _, at := range included.FindAllStringSubmatchIndex(source, -1) {
			part := source[at[2]:at[3]]
			_, parts[part] = namesOf(readLua(t, part))
			known, _ := namesOf(before + source[:at[0]])
			if missing := without(parts[part], known); len(missing) > 0 {
				t.Errorf("%s includes %s before it has %v", file, part, missing)
			}
			before += readLua(t, part)
		}
	}
	if len(parts) == 0 {
		t.Fatal("no script includes a part")
	}
	for part, uses := range parts {
		says := strings.Fields(usesLine.FindString(readLua(t, part)))
		says = without(says, []string{"--", "Uses:"})
		if uses = without(uses, common); !slices.Equal(says, uses) {
			t.Errorf("%s uses %v, and says %v", part, uses, says)
		}
	}
}

func readLua(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("lua", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// namesOf returns the names that source declares outside of its blocks, and the names that it
// uses where it has not declared them.
func namesOf(source string) (declared, foreign []string) {
	all, blocks := script{source: source}.lex(), [][]string{nil}
	declare := func(i int) { // a list of names
		for more := true; more; i += 2 {
			blocks[len(blocks)-1] = append(blocks[len(blocks)-1], all[i].text)
			more = texts(all, i+1, ",")
		}
	}
	tables := 0
	for i, l := range all {
		switch l.text {
		case "local":
			declare(i + 1)
		case "function":
			declare(i + 1)
			blocks = append(blocks, nil)
			declare(i + 3)
		case "for":
			blocks = append(blocks, nil)
			declare(i + 1)
		case "if", "while":
			blocks = append(blocks, nil)
		case "end":
			blocks = blocks[:len(blocks)-1]
		case "{", "}":
			tables += nesting(l)
		}
		field := texts(all, i-1, ".") || tables > 0 && texts(all, i+1, "=") && !texts(all, i+2, "=")
		if luaName.MatchString(l.text) && !field && !slices.Contains(slices.Concat(blocks...), l.text) {
			foreign = append(foreign, l.text)
		}
	}
	slices.Sort(foreign)
	return blocks[0], without(slices.Compact(foreign), ofLua)
}

func without(all, some []string) []string {
	among := func(s string) bool { return slices.Contains(some, s) }
	return slices.DeleteFunc(slices.Clone(all), among)
}
