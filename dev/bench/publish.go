package main

import (
	"errors"
	"fmt"
	"os"
	"strings"
)

const chartFile = "wait.svg"

var errUnsettled = errors.New("not published: the control is off; rerun on an idle machine")

// publish replaces the rows of one case in the README, and keeps the other rows.
func publish(c benchCase, r result) error {
	if r.unsettled {
		return errUnsettled
	}
	if c.name == chartCase {
		if err := os.WriteFile(chartFile, []byte(chart(r.series)), 0o666); err != nil {
			return err
		}
	}
	return errors.Join(
		replaceRows("summary", summaryHeader, c.name, r.summarize(c)),
		replaceRows("results", tableHeader, c.name, r.format(c.name)))
}

// replaceRows replaces the rows of the named case, in the table that is a section of the README.
func replaceRows(section, header, name, rows string) error {
	return editSection(section, func(old string) (string, error) {
		text := header
		for _, c := range cases {
			if c.name == name {
				text += rows
				continue
			}
			for row := range strings.Lines(old) {
				if strings.HasPrefix(row, "| "+c.name+" ") {
					text += row
				}
			}
		}
		return text + "\n", nil
	})
}

// publishSetup writes the description of the setup, which ends with the PING time. It applies to
// all rows, so only a run of all cases may change it, and that run discards the old rows.
func publishSetup(setup string, ran int) error {
	if ran == len(cases) {
		discard := func(string) (string, error) { return "", nil }
		return errors.Join(
			editSection("setup", func(string) (string, error) { return setup, nil }),
			editSection("summary", discard),
			editSection("results", discard))
	}
	return editSection("setup", func(old string) (string, error) {
		if fixed, _, _ := strings.Cut(setup, "PING"); !strings.HasPrefix(old, fixed) {
			return "", errors.New("README.md has results from another setup: omit -cases")
		}
		return old, nil
	})
}

// editSection replaces the lines between <!-- name --> and <!-- /name --> in the README.
func editSection(name string, edit func(old string) (string, error)) error {
	const file = "README.md"
	page, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	begin, end := "<!-- "+name+" -->\n", "<!-- /"+name+" -->"
	before, rest, _ := strings.Cut(string(page), begin)
	old, after, ok := strings.Cut(rest, end)
	if !ok {
		return fmt.Errorf("%s has no section that ends in %s: run -write in dev/bench", file, end)
	}
	text, err := edit(old)
	if err != nil {
		return err
	}
	return os.WriteFile(file, []byte(before+begin+text+end+after), 0o666)
}
