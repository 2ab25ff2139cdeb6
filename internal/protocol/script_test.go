package protocol

import (
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	includeLine = regexp.MustCompile(`(?m)^\s*--include (\S+)`)
	usesLine    = regexp.MustCompile(`(?m)^-- Uses:(.*)`)
	definesLine = regexp.MustCompile(`(?m)^-- Defines:(.*)`)
)

// The header of each included file must agree with its code. See files for the rule.
func TestIncludedFilesListTheirNames(t *testing.T) {
	for _, file := range includedFiles(t) {
		check := func(label string, listed, want []string) {
			if missing := without(want, listed); len(missing) > 0 {
				t.Errorf("%s: add %v to %s", file, missing, label)
			}
			if extra := without(listed, want); len(extra) > 0 {
				t.Errorf("%s: remove %v from %s", file, extra, label)
			}
		}
		text := readFile(t, "lua/"+file)
		uses, _ := scanLua(sourceOf(file))
		_, defines := scanLua(text)
		check("Uses", findNames(usesLine, text), uses)
		check("Defines", findNames(definesLine, text), defines)
	}
}

// nameDenial knows only the line of a denied command.
func TestNoLineHasTwoCommands(t *testing.T) {
	for _, source := range sources {
		for line := range strings.Lines(source) {
			if len(scriptCall.FindAllString(line, -1)) > 1 {
				t.Errorf("split the line %q", line)
			}
		}
	}
}

// includedFiles returns the files that some other file includes.
func includedFiles(t *testing.T) []string {
	var all strings.Builder
	err := fs.WalkDir(files, "lua", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			all.WriteString(readFile(t, path))
		}
		return err
	})
	included := findNames(includeLine, all.String())
	if err != nil || len(included) == 0 {
		t.Fatalf("found %d included files, error %v", len(included), err)
	}
	return included
}

func readFile(t *testing.T, path string) string {
	text, err := files.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// findNames returns the distinct words that re captures in text.
func findNames(re *regexp.Regexp, text string) []string {
	var names []string
	for _, match := range re.FindAllStringSubmatch(text, -1) {
		names = append(names, strings.Fields(match[1])...)
	}
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// without returns the distinct names that are not among others.
func without(names, others []string) []string {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	return slices.DeleteFunc(names, func(name string) bool {
		return slices.Contains(others, name)
	})
}

// reserved has the keywords that scanLua skips, and the globals that the server provides.
var reserved = strings.Fields(`and break false if in nil not or return true while
	ARGV KEYS error ipairs math pairs redis select string table tonumber tostring type unpack`)

var (
	// Comments, strings, fields and numbers contain no variables. The operator ".." is matched so
	// that its second dot does not start a field.
	luaNoise = regexp.MustCompile(`--.*|'(\\.|[^'\\])*'|"(\\.|[^"\\])*"|\.\.|[.:]\w+|\b\d\w*`)
	// A statement continues after a line that ends with an operator, a comma or an open bracket.
	luaContinuation = regexp.MustCompile(`([-+*/.<>=,({]|\band|\bor) *\n`)
	// A token is the head of a function or of a declaration, a word with any "=" or "==" after
	// it, a brace, or the end of a line.
	luaToken = regexp.MustCompile(`(local function \w+|function) *\(.*?\)|` +
		`(local|for) \w+(, *\w+)*|\w+( *=+)?|[{}\n]`)
	luaWord = regexp.MustCompile(`\w+|[{}\n]`)
)

// scanLua returns the variables that code uses without declaring them, and its top-level locals.
// It knows only the Lua that the scripts are written in: no long strings or comments, and no
// repeat. A real parser would be a new requirement of the module.
func scanLua(code string) (free, topLevel []string) {
	var s luaScopes
	tables := 0
	for _, token := range luaTokens(code) {
		switch words := luaWord.FindAllString(token, -1); words[0] {
		case "local", "for":
			s.pending = words[1:]
			if words[1] == "function" {
				s.pending = words[2:3]
				s.openFunction(words[3:])
			}
		case "function":
			s.openFunction(words[1:])
		case "do", "then":
			s.open()
		case "else":
			s.close()
			s.open()
		case "elseif", "end":
			s.close()
		case "\n":
			s.declare()
		case "{":
			tables++
		case "}":
			tables--
		default:
			isKey := tables > 0 && strings.Count(token, "=") == 1
			if !isKey && !slices.Contains(s.visible, words[0]) {
				free = append(free, words[0])
			}
		}
	}
	return without(free, reserved), s.visible
}

func luaTokens(code string) []string {
	code = luaNoise.ReplaceAllStringFunc(code, func(noise string) string {
		if strings.HasPrefix(noise, "--") {
			return ""
		} else if noise == ".." {
			return noise
		}
		return "?" // an operand, so that the line can end here
	})
	return luaToken.FindAllString(luaContinuation.ReplaceAllString(code+"\n", "$1 "), -1)
}

// luaScopes tracks the locals that are in scope.
type luaScopes struct {
	visible []string
	pending []string // not visible until their statement ends, or their loop's body begins
	starts  []int    // len(visible) at the start of each open block
}

func (s *luaScopes) declare() {
	s.visible = append(s.visible, s.pending...)
	s.pending = nil
}

func (s *luaScopes) open() {
	s.starts = append(s.starts, len(s.visible))
	s.declare()
}

func (s *luaScopes) openFunction(parameters []string) {
	s.declare()
	s.pending = parameters
	s.open()
}

func (s *luaScopes) close() {
	last := len(s.starts) - 1
	s.visible = s.visible[:s.starts[last]]
	s.starts = s.starts[:last]
	s.pending = nil
}
