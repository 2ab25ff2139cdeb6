package main

import (
	"errors"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"
)

// A duration is the pflag.Value of every flag that takes a duration.
type duration time.Duration

// durationVar is like flags.DurationVar, but accepts what parseDuration does.
func durationVar(
	flags *pflag.FlagSet, p *time.Duration, name string, value time.Duration, usage string,
) {
	*p = value
	flags.Var((*duration)(p), name, usage)
}

func (d *duration) Set(text string) error {
	value, err := parseDuration(text)
	if err == nil {
		*d = duration(value)
	}
	return err
}

func (d *duration) String() string {
	if *d == 0 {
		return "0" // which the help does not show as a default
	}
	return time.Duration(*d).String()
}

func (d *duration) Type() string { return "duration" }

const numberPattern = `(\d+\.?\d*|\.\d+)`

var (
	bareNumber   = regexp.MustCompile(`^` + numberPattern + `$`)
	durationTerm = regexp.MustCompile(`^` + numberPattern + ` *(\pL+) *`)

	errDuration      = errors.New("use a duration such as 30s, 5m, 1h30m or 2d")
	errDurationRange = errors.New("out of range: " + errDuration.Error())
)

// units lists the spellings of each unit. Its length is times of the first, which is Go's.
var units = []struct {
	names string
	times time.Duration
}{
	{"ns nsec", 1},
	{"us µs μs usec", 1},
	{"ms msec msecs millisecond milliseconds", 1},
	{"s sec secs second seconds", 1},
	{"m min mins minute minutes", 1},
	{"h hr hrs hour hours", 1},
	{"h d day days", 24},
}

// parseDuration is like time.ParseDuration, but also accepts a bare number of seconds, as
// flock(1) does, days, and other spellings of the units.
func parseDuration(text string) (total time.Duration, err error) {
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	text, negative := strings.CutPrefix(strings.TrimSpace(text), "-")
	if !negative {
		text = strings.TrimPrefix(text, "+")
	}
	if bareNumber.MatchString(text) {
		text += "s"
	}
	for more := true; more; more = text != "" {
		term := durationTerm.FindStringSubmatch(text)
		if term == nil {
			return 0, errDuration
		}
		d, err := parseTerm(term[1], term[2])
		if err != nil {
			return 0, err
		}
		if d > math.MaxInt64-total {
			return 0, errDurationRange
		}
		total, text = total+d, text[len(term[0]):]
	}
	if negative {
		total = -total
	}
	return total, nil
}

// parseTerm returns the length of a well-formed number of the unit called name.
func parseTerm(number, name string) (time.Duration, error) {
	if name == "M" { // months, to systemd
		return 0, errDuration
	}
	for _, unit := range units {
		if names := strings.Fields(unit.names); slices.Contains(names, strings.ToLower(name)) {
			d, err := time.ParseDuration(number + names[0])
			if err != nil || d > math.MaxInt64/unit.times {
				return 0, errDurationRange
			}
			return d * unit.times, nil
		}
	}
	return 0, errDuration
}
