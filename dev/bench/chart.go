package main

import (
	"fmt"
	"html"
	"math"
	"strings"
	"time"
)

// The layout of the chart, in pixels.
const (
	chartWidth          = 720
	plotLeft, plotRight = 200, 640
	plotTop, rowHeight  = 76, 34
)

// The chart has its own background: no text color has enough contrast on both white and black.
const chartHeader = `<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d"
 viewBox="0 0 %[1]d %[2]d" role="img" font-family="Helvetica, Arial, sans-serif" font-size="13">
<title>How long a waiter waits</title>
<desc>%[3]s</desc>
<rect x=".5" y=".5" width="%[4]d" height="%[5]d" rx="6" fill="#f6f8fa" stroke="#d1d9e0"/>
<text x="20" y="32" font-size="17" font-weight="bold" fill="#1f2328">How long a waiter waits</text>
<g fill="#59636e"><text x="20" y="54">8 clients, one key, 1 ms of work. Logarithmic scale.</text>
<circle cx="600" cy="50" r="5" fill="none" stroke="#59636e" stroke-width="2"/>
<text x="611" y="54">p50</text><circle cx="662" cy="50" r="6"/><text x="673" y="54">p99</text></g>
`

const chartTick = `<path d="M%.1[1]f %[2]dV%[3]d" stroke="#d1d9e0"/>` +
	`<text x="%.1[1]f" y="%[3]d" dy="18" text-anchor="middle" fill="#59636e">%[4]s</text>` + "\n"

const chartRow = `<g transform="translate(0 %[1]d)" fill="%[2]s"><text x="20" y="5">%[3]s</text>` +
	`<path d="M%.1[4]f 0H%.1[5]f" stroke="%[2]s" stroke-width="2"/><circle cx="%.1[5]f" r="6"/>` +
	`<circle cx="%.1[4]f" r="5" fill="#f6f8fa" stroke="%[2]s" stroke-width="2"/>` +
	`<text x="%.1[4]f" dx="-11" y="5" text-anchor="end">%[6]s</text>` +
	`<text x="%.1[5]f" dx="11" y="5">%[7]s</text></g>` + "\n"

// chart returns an SVG with the p50 and p99 waits of each series. It highlights the first.
func chart(all []*series) string {
	low, high := math.Inf(1), math.Inf(-1) // the axis spans whole powers of ten
	var desc []string
	for _, s := range all {
		p50, p99 := s.waits.percentile(50), s.waits.percentile(99)
		low, high = min(low, math.Floor(log10(p50))), max(high, math.Floor(log10(p99))+1)
		desc = append(desc, s.name+": p50 "+duration(p50)+", p99 "+duration(p99)+".")
	}
	x := func(d time.Duration) float64 {
		return plotLeft + (log10(d)-low)/(high-low)*(plotRight-plotLeft)
	}
	bottom := plotTop + len(all)*rowHeight
	height := bottom + 34
	var b strings.Builder
	fmt.Fprintf(&b, chartHeader, chartWidth, height,
		html.EscapeString(strings.Join(desc, " ")), chartWidth-1, height-1)
	for power := low; power <= high; power++ {
		tick := time.Duration(math.Pow10(int(power)))
		fmt.Fprintf(&b, chartTick, x(tick), plotTop, bottom, duration(tick))
	}
	color := "#0550ae"
	for i, s := range all {
		p50, p99 := s.waits.percentile(50), s.waits.percentile(99)
		fmt.Fprintf(&b, chartRow, plotTop+i*rowHeight+rowHeight/2, color,
			html.EscapeString(s.name), x(p50), x(p99), duration(p50), duration(p99))
		color = "#424a53"
	}
	return b.String() + "</svg>\n"
}

func log10(d time.Duration) float64 { return math.Log10(float64(max(d, 1))) }
