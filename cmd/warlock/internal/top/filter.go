package top

import (
	"cmp"
	"math"
	"regexp"
	"slices"
	"strings"

	"github.com/warlock-go/warlock/cmd/warlock/internal/board"
	"github.com/warlock-go/warlock/cmd/warlock/internal/holder"
)

// Where a term is found, best first. The ranks of a query's words are added up, so anything
// outside the key ranks far behind. The search of warlock serve ranks locks in the same way.
const (
	rankWholeKey  = 0
	rankLastWords = 1
	rankWords     = 2
	rankPartOfKey = 3
	rankElsewhere = 100
	rankNone      = math.MaxInt16
)

// search returns the locks that match query, or else each of its words. The best matches come
// first, and equal ones keep their order.
func search(locks []board.Lock, query string) (found []board.Lock) {
	query = fold(strings.TrimSpace(query))
	if query == "" {
		return locks
	}
	ranks := make(map[string]int) // by key
	for _, l := range locks {
		sum := 0
		for term := range strings.FieldsSeq(query) {
			sum += rank(l, term)
		}
		if best := min(sum, rank(l, query)); best < rankNone {
			ranks[l.Key] = best
			found = append(found, l)
		}
	}
	slices.SortStableFunc(found, func(a, b board.Lock) int {
		return cmp.Compare(ranks[a.Key], ranks[b.Key])
	})
	return found
}

// rank ranks l by where it has term. As a pattern, the term may leave out the start of the key.
func rank(l board.Lock, term string) int {
	key := fold(l.Key)
	matches := func(pattern string) bool {
		return board.Match(pattern, key) || board.Match(pattern, l.Key)
	}
	switch {
	case key == term || matches(term):
		return rankWholeKey
	case strings.Contains(key, term), matches("*" + term), strings.Contains(quote(l.Key), term):
		return rankInKey(words(key), words(term))
	case hasName(l, term):
		return rankElsewhere
	}
	return rankNone
}

func rankInKey(keyWords, termWords string) int {
	switch {
	case strings.HasSuffix(keyWords, termWords):
		return rankLastWords
	case strings.Contains(keyWords, termWords):
		return rankWords
	}
	return rankPartOfKey
}

// hasName reports whether term is in the name of a holder or waiter of l. A number must be whole
// there, because a few digits are in many process IDs.
func hasName(l board.Lock, term string) bool {
	var names []string
	for _, h := range l.Holders {
		names = append(names, holder.Label(h, cmp.Or(h.Owner, name("", h.ID))))
	}
	for _, w := range l.Waiting {
		names = append(names, cmp.Or(w.Owner, name("", w.ID)))
	}
	isNumber := strings.Trim(term, "0123456789") == ""
	return slices.ContainsFunc(names, func(name string) bool {
		return strings.Contains(fold(name), term) &&
			(!isNumber || strings.Contains(words(name), words(term)))
	})
}

// fold returns text in lower case, and without the characters that the filter cannot contain.
func fold(text string) string { return strings.ToLower(printable(text)) }

var wordOrNumber = regexp.MustCompile(`[\pL\pM]+|\pN+`)

// words returns the words and numbers of text, each between spaces.
func words(text string) string {
	return " " + strings.Join(wordOrNumber.FindAllString(text, -1), " ") + " "
}
