package board

import "strings"

// Match reports whether key matches a Redis glob pattern, as it would in KEYS or SCAN. The
// empty pattern matches every key. Unlike path.Match, it compares bytes, gives / no meaning,
// and accepts every pattern.
func Match(pattern, key string) bool {
	if pattern == "" {
		return true
	}
	// After a mismatch, only the latest * takes another byte. An earlier one would gain
	// nothing by it, so the time is at most the product of the lengths.
	var afterStar, afterTaken string
	for key != "" {
		if pattern != "" && pattern[0] == '*' {
			afterStar, afterTaken = pattern[1:], key
			if afterStar == "" {
				return true
			}
			pattern = afterStar
		} else if rest, ok := matchByte(pattern, key[0]); ok {
			pattern, key = rest, key[1:]
		} else if afterStar != "" {
			afterTaken = afterTaken[1:]
			pattern, key = afterStar, afterTaken
		} else {
			return false
		}
	}
	return strings.Trim(pattern, "*") == ""
}

// matchByte reports whether c matches the first element of pattern, and returns the others.
func matchByte(pattern string, c byte) (rest string, ok bool) {
	switch {
	case pattern == "":
		return "", false
	case pattern[0] == '[':
		class, negated := strings.CutPrefix(pattern[1:], "^")
		rest, ok = matchClass(class, c)
		return rest, ok != negated
	case pattern[0] == '\\' && len(pattern) > 1:
		return pattern[2:], pattern[1] == c
	}
	return pattern[1:], pattern[0] == '?' || pattern[0] == c
}

// matchClass reports whether c is in the class that begins p, and returns what follows its ].
func matchClass(p string, c byte) (rest string, ok bool) {
	for p != "" && p[0] != ']' {
		low, high, size := p[0], p[0], 1
		switch {
		case p[0] == '\\' && len(p) > 1:
			low, high, size = p[1], p[1], 2
		case len(p) > 2 && p[1] == '-':
			low, high, size = min(p[0], p[2]), max(p[0], p[2]), 3
		}
		ok = ok || low <= c && c <= high
		p = p[size:]
	}
	return strings.TrimPrefix(p, "]"), ok
}
