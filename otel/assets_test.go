package warlockotel_test

import (
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
	exporter "go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.yaml.in/yaml/v3"

	"github.com/warlock-go/warlock"
	warlockotel "github.com/warlock-go/warlock/otel"
)

// An exposition holds the names that appear in a Prometheus scrape.
type exposition struct {
	families map[string]bool // one per instrument
	samples  map[string]bool // sample names; a histogram has several
	labels   map[string]bool
}

var (
	typeLine   = regexp.MustCompile(`(?m)^# TYPE (\w+) \w+$`)
	sampleLine = regexp.MustCompile(`(?m)^(warlock_\w+)\{(.*)\} `)
	labelName  = regexp.MustCompile(`(\w+)="`)
)

// scrape sends an Observer every kind of event and parses the exporter's output.
func scrape(t *testing.T) exposition {
	t.Helper()
	registry := prometheus.NewRegistry()
	reader, err := exporter.New(exporter.WithRegisterer(registry))
	if err != nil {
		t.Fatal(err)
	}
	meters := sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader))
	o, err := warlockotel.New(warlockotel.WithMeterProvider(meters))
	if err != nil {
		t.Fatal(err)
	}
	for kind := warlock.EventWaiting; kind <= warlock.EventRecalled; kind++ {
		o.Observe(t.Context(), warlock.Event{
			Kind: kind, Name: "invoices", Mode: warlock.ModeWrite, Path: warlock.PathFree,
		})
	}
	return expositionOf(textOf(t, registry))
}

// textOf returns the registry's contents in the Prometheus text format.
func textOf(t *testing.T, registry *prometheus.Registry) string {
	t.Helper()
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	for _, f := range families {
		if _, err := expfmt.MetricFamilyToText(&text, f); err != nil {
			t.Fatal(err)
		}
	}
	return text.String()
}

func expositionOf(text string) exposition {
	e := exposition{make(map[string]bool), make(map[string]bool), map[string]bool{"job": true}}
	for _, m := range typeLine.FindAllStringSubmatch(text, -1) {
		if strings.HasPrefix(m[1], "warlock_") {
			e.families[m[1]] = true
		}
	}
	for _, m := range sampleLine.FindAllStringSubmatch(text, -1) {
		e.samples[m[1]] = true
		for _, label := range labelName.FindAllStringSubmatch(m[2], -1) {
			e.labels[label[1]] = true
		}
	}
	return e
}

var (
	grouping   = regexp.MustCompile(`\b(?:by|on|without) \(([^)]*)\)`)
	matchers   = regexp.MustCompile(`\{([^}]*)\}`)
	word       = regexp.MustCompile(`[a-z_]\w*`)
	metricName = regexp.MustCompile(`\bwarlock_\w+`)
	matcher    = regexp.MustCompile(`(\w+)(?:=~|!~|!=|=)"`)
)

// check fails the test if query uses an unknown metric or label. It returns the
// metrics that query uses.
func (e exposition) check(t *testing.T, query string) []string {
	t.Helper()
	var labels []string
	for _, m := range grouping.FindAllStringSubmatch(query, -1) {
		labels = append(labels, word.FindAllString(m[1], -1)...)
	}
	query = grouping.ReplaceAllString(query, "")
	for _, m := range matchers.FindAllStringSubmatch(query, -1) {
		for _, label := range matcher.FindAllStringSubmatch(m[1], -1) {
			labels = append(labels, label[1])
		}
	}
	for _, label := range labels {
		if !e.labels[label] {
			t.Errorf("unknown label %s in %s", label, query)
		}
	}
	found := metricName.FindAllString(matchers.ReplaceAllString(query, ""), -1)
	for _, name := range found {
		if !e.samples[name] {
			t.Errorf("unknown metric %s in %s", name, query)
		}
	}
	if len(found) == 0 {
		t.Errorf("no metric in %s", query)
	}
	return found
}

func read(t *testing.T, name string) []byte {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// Each alert uses existing metrics and labels, and is documented.
func TestRules(t *testing.T) {
	var rules struct {
		Groups []struct {
			Rules []struct{ Alert, Expr string }
		}
	}
	if err := yaml.Unmarshal(read(t, "prometheus/warlock.rules.yml"), &rules); err != nil {
		t.Fatal(err)
	}
	e, page := scrape(t), string(read(t, "../docs/operations.md"))
	for _, rule := range rules.Groups[0].Rules {
		e.check(t, rule.Expr)
		if !strings.Contains(page, "`"+rule.Alert+"`") {
			t.Errorf("docs/operations.md does not name %s", rule.Alert)
		}
	}
}

// The rules are valid and fire when they should. Without promtool the test is
// skipped, unless WARLOCK_REQUIRE_PROMTOOL=1 makes that a failure.
func TestRulesByPromtool(t *testing.T) {
	promtool, err := exec.LookPath("promtool")
	if err != nil {
		const missing = "promtool is not in PATH (Debian package: prometheus)"
		if os.Getenv("WARLOCK_REQUIRE_PROMTOOL") == "1" {
			t.Fatal(missing + ", and WARLOCK_REQUIRE_PROMTOOL=1")
		}
		t.Skip(missing)
	}
	for _, args := range [][]string{
		{"check", "rules", "warlock.rules.yml"}, {"test", "rules", "warlock.tests.yml"},
	} {
		cmd := exec.CommandContext(t.Context(), promtool, args...)
		cmd.Dir = "prometheus"
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v: %v\n%s", args, err, out)
		}
	}
}

// A dashboard is the part of a Grafana dashboard that the test checks.
type dashboard struct {
	Panels []struct {
		ID          int
		Title, Type string
		Targets     []struct{ Expr string }
	}
	Templating struct {
		List []struct{ Name, Type, Definition string }
	}
}

var labelValues = regexp.MustCompile(`^label_values\((.*), (\w+)\)$`)

// Each panel uses existing metrics and labels, and each instrument has a panel.
func TestDashboard(t *testing.T) {
	var d dashboard
	if err := json.Unmarshal(read(t, "grafana/warlock.json"), &d); err != nil {
		t.Fatal(err)
	}
	e := scrape(t)
	missing, ids := maps.Clone(e.families), make(map[int]bool)
	for _, panel := range d.Panels {
		if ids[panel.ID] || (panel.Type != "row" && len(panel.Targets) == 0) {
			t.Errorf("panel %s has no query, or a duplicate ID", panel.Title)
		}
		ids[panel.ID] = true
		for _, target := range panel.Targets {
			for _, name := range e.check(t, target.Expr) {
				for _, suffix := range []string{"", "_bucket", "_count"} {
					delete(missing, strings.TrimSuffix(name, suffix))
				}
			}
		}
	}
	for _, v := range d.Templating.List {
		m := labelValues.FindStringSubmatch(v.Definition)
		switch {
		case v.Type == "datasource":
		case m == nil || !e.labels[m[2]]:
			t.Errorf("variable %s has a bad definition: %s", v.Name, v.Definition)
		default:
			e.check(t, m[1])
		}
	}
	if len(missing) != 0 {
		t.Errorf("no panel shows %v", slices.Sorted(maps.Keys(missing)))
	}
}
