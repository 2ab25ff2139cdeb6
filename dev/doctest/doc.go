// Package doctest tests the README and the pages under docs: it runs their programs, and
// checks their links and some of their facts.
package doctest

// The repository's root and its manual, relative to this package.
const (
	root = "../../"
	docs = root + "docs/"
)
