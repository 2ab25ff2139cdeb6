package top

import (
	"slices"
	"strings"

	"github.com/charmbracelet/x/ansi"
)

// A Column describes one column of a table.
type Column struct {
	Title, Short string // Short, if set, replaces Title when space is tight
	Right        bool   // right-aligned
	MinWidth     int    // minimum width, or 0 to never shrink
	MaxWidth     int    // maximum width, or 0 for no limit
	DropOrder    int    // higher ranks are dropped first; 0 is never dropped
}

// MaxHolderWidth keeps one long name from widening every row in a list of locks. It has room
// for the longest pod name and a process ID, which scripts may search for, and for "and 99 more".
const MaxHolderWidth = 83

// gutter is the width of the selection mark; gap is the space between columns.
const gutter, gap = 2, 2

// A table is a set of columns laid out for a given width.
type table struct {
	columns []Column
	titles  []string
	index   []int // each column's index in a row
	widths  []int
}

// layout fits columns into width terminal cells. If space is tight, it shortens
// titles, then shrinks columns, then drops columns.
func layout(columns []Column, rows [][]string, width int) table {
	t := table{columns: slices.Clone(columns)}
	for i, c := range columns {
		t.titles, t.index = append(t.titles, c.Title), append(t.index, i)
	}
	t.measure(rows)
	if t.excess(width) > 0 {
		for i, c := range t.columns {
			if c.Short != "" {
				t.titles[i] = c.Short
			}
		}
		t.measure(rows)
	}
	for t.shrink(width); t.excess(width) > 0 && t.dropColumn(); t.shrink(width) {
		t.measure(rows)
	}
	if over := t.excess(width); over > 0 { // one column is left
		last := len(t.widths) - 1
		t.widths[last] = max(t.widths[last]-over, 1)
	}
	return t
}

// Lines formats a header and rows to fit in width terminal cells.
func Lines(columns []Column, rows [][]string, width int) []string {
	t := layout(columns, rows, width+gutter) // no row is marked
	lines := []string{t.header()}
	for _, row := range rows {
		lines = append(lines, t.row("", row))
	}
	for i, line := range lines {
		lines[i] = strings.TrimRight(line[gutter:], " ")
	}
	return lines
}

// measure gives each column the width of its widest cell or title, up to its maximum.
func (t *table) measure(rows [][]string) {
	t.widths = t.widths[:0]
	for i, title := range t.titles {
		w := ansi.StringWidth(title)
		for _, row := range rows {
			w = max(w, ansi.StringWidth(row[t.index[i]]))
		}
		if limit := t.columns[i].MaxWidth; limit > 0 {
			w = min(w, limit)
		}
		t.widths = append(t.widths, w)
	}
}

// excess returns the number of cells by which the table exceeds width.
func (t *table) excess(width int) int {
	total := gutter + gap*(len(t.widths)-1)
	for _, w := range t.widths {
		total += w
	}
	return total - width
}

// shrink shrinks the widest shrinkable columns until the table fits.
func (t *table) shrink(width int) {
	for over := t.excess(width); over > 0; over-- {
		widest := -1
		for i, c := range t.columns {
			canShrink := c.MinWidth > 0 && t.widths[i] > c.MinWidth
			if canShrink && (widest < 0 || t.widths[i] > t.widths[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			return
		}
		t.widths[widest]--
	}
}

// dropColumn drops the highest-ranked column and reports whether there was one.
func (t *table) dropColumn() bool {
	out := 0
	for i, c := range t.columns {
		if c.DropOrder > t.columns[out].DropOrder {
			out = i
		}
	}
	if t.columns[out].DropOrder == 0 {
		return false
	}
	t.columns, t.titles = slices.Delete(t.columns, out, out+1), slices.Delete(t.titles, out, out+1)
	t.index = slices.Delete(t.index, out, out+1)
	return true
}

func (t *table) header() string { return t.line("", t.titles) }

// row formats one row, with mark in the gutter.
func (t *table) row(mark string, cells []string) string {
	visible := make([]string, len(t.index))
	for i, index := range t.index {
		visible[i] = cells[index]
	}
	return t.line(mark, visible)
}

func (t *table) line(mark string, cells []string) string {
	fitted := make([]string, len(cells))
	for i, cell := range cells {
		fitted[i] = fit(elide(cell, t.widths[i]), t.widths[i], t.columns[i].Right)
	}
	return fit(mark, gutter, false) + strings.Join(fitted, strings.Repeat(" ", gap))
}
