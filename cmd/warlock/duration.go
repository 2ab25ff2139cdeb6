package main

import (
	"errors"
	"regexp"
	"strconv"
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

// The forms that time.ParseDuration lacks.
var (
	bareNumber  = regexp.MustCompile(`^-?[\d.]+$`)
	minuteUnit  = regexp.MustCompile(`min(\d|$)`) // not "5mins", which would become "5ms"
	leadingDays = regexp.MustCompile(`^\d+(\.\d+)?d`)
)

// parseDuration is like time.ParseDuration, but also accepts a bare number of seconds, as
// flock(1) does, and the units min and d.
func parseDuration(text string) (time.Duration, error) {
	text = bareNumber.ReplaceAllString(text, "${0}s")
	text = minuteUnit.ReplaceAllString(text, "m$1")
	text = leadingDays.ReplaceAllStringFunc(text, func(term string) string {
		n, _ := strconv.ParseFloat(strings.TrimSuffix(term, "d"), 64) // well-formed
		return strconv.FormatFloat(24*n, 'f', -1, 64) + "h"
	})
	d, err := time.ParseDuration(text)
	if err != nil {
		return 0, errors.New("use a duration such as 30s, 5m, 1h30m or 2d")
	}
	return d, nil
}
