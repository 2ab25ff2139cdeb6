package main

import (
	"fmt"
	"math"
	"regexp"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"
)

// A result is the outcome of a case.
type result struct {
	rows      [][7]string // the columns of tableHeader after the first
	series    []*series   // warlock and its peers
	summary   summary
	unsettled bool // the control exceeds the tolerance
}

const rowFormat = "| %-10s | %-21s | %-11s | %-17s | %-8s | %-8s | %-8s | %-6s |\n"

var tableHeader = fmt.Sprintf(rowFormat, "case", "library", "result", "warlock's speedup",
	"p50 wait", "p99 wait", "max wait", "rounds") + strings.Repeat("| --- ", 8) + "|\n"

// format returns the rows of a Markdown table, padded so that they also read well in a terminal.
func (r result) format(name string) (text string) {
	for _, c := range r.rows {
		text += fmt.Sprintf(rowFormat, name, c[0], c[1], c[2], c[3], c[4], c[5], c[6])
	}
	return text
}

func (c contest) result() result {
	r := result{unsettled: !c.controlWithin(tolerance)}
	r.series = slices.Delete(slices.Clone(c.series), 1, 2)
	for i, s := range r.series {
		median := quantile(s.scores, 0.5)
		score := number(median) + "/s"
		if c.metric == timeTaken {
			score = duration(time.Duration(median))
		}
		wait := func(p int) string { return duration(s.waits.percentile(p)) }
		ratios := c.ratios(c.series[i+1]) // warlock's own row shows the control
		speedup := quartiles(ratios)
		r.rows = append(r.rows, [7]string{s.name, score, speedup, wait(50), wait(99), wait(100)})
		r.summary.consider(summary{
			ours: r.rows[0][1], theirs: score, peer: s.name,
			speedup: speedup, ratio: quantile(ratios, 0.5),
		})
	}
	r.rows[0][6] = strconv.Itoa(len(c.series[0].scores))
	return r
}

// quartiles formats the median of ratios, followed by the first and third quartiles.
func quartiles(ratios []float64) string {
	format := func(q float64) string { return factor(quantile(ratios, q)) }
	return fmt.Sprintf("%s (%s–%s)", format(0.5), format(0.25), format(0.75))
}

func factor(x float64) string {
	if x < 10 {
		return fmt.Sprintf("%.2f", x)
	}
	return number(x)
}

// number formats x to three significant digits, without an exponent.
func number(x float64) string {
	if math.IsInf(x, 1) { // the speedup over a score of 0
		return "∞"
	}
	rounded, _ := strconv.ParseFloat(fmt.Sprintf("%.3g", x), 64)
	return strconv.FormatFloat(rounded, 'f', -1, 64)
}

func duration(d time.Duration) string {
	switch {
	case d >= time.Second:
		return number(d.Seconds()) + " s"
	case d >= 100*time.Microsecond:
		return number(float64(d)/1e6) + " ms"
	}
	return number(float64(d)/1e3) + " µs"
}

// describeSetup lists what must be equal for two runs to be comparable.
func describeSetup(e env) string {
	var modules []string
	if info, ok := debug.ReadBuildInfo(); ok {
		compared := regexp.MustCompile(`/(go-redis|redsync|redislock|rueidis)(/v\d+)?$`)
		for _, dep := range info.Deps {
			if m := compared.FindStringSubmatch(dep.Path); m != nil {
				modules = append(modules, m[1]+" "+dep.Version)
			}
		}
	}
	return fmt.Sprintf("Added delay %v, TTL %v, %d CPUs, %s/%s, %s, Redis %s,\n%s.\n",
		e.delay, e.ttl, runtime.NumCPU(), runtime.GOOS, runtime.GOARCH, runtime.Version(),
		e.servers[0].Info("redis_version"), strings.Join(modules, ", "))
}
