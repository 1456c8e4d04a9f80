package dashboards

import (
	"encoding/json"
	"image"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

type parsed struct {
	UID        string
	Templating struct {
		List []struct{ Name, Query string }
	}
	Panels []parsedPanel
}

type parsedPanel struct {
	ID                       int
	Type, Title, Description string
	GridPos                  struct{ X, Y, W, H int }
	Datasource               struct{ UID string }
	FieldConfig              struct{ Defaults struct{ Unit string } }
	Targets                  []struct {
		Expr, LegendFormat string
		Exemplar           bool
	}
}

func submatches(pattern, text string) (all []string) {
	for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		all = append(all, m[1])
	}
	return all
}

// TestStructure checks what Grafana would show wrongly without an error. The
// release tier runs the queries.
func TestStructure(t *testing.T) {
	reference, err := os.ReadFile("../../docs/use/metrics.md")
	if err != nil {
		t.Fatal(err)
	}
	files := Files()
	for name, text := range files {
		var d parsed
		if err := json.Unmarshal(text, &d); err != nil || d.UID+".json" != name {
			t.Fatalf("%s has the UID %q: %v", name, d.UID, err)
		}
		defined := []string{"__rate_interval", "__range", "__all", "__url_time_range", "__data"}
		for _, v := range d.Templating.List {
			for _, used := range submatches(`\$(\w+)`, v.Query) {
				if !slices.Contains(defined, used) {
					t.Errorf("%s: the variable %s uses $%s before its definition", name, v.Name, used)
				}
			}
			defined = append(defined, v.Name)
			if !regexp.MustCompile(`\$\{?` + v.Name + `\b`).Match(text) {
				t.Errorf("%s: nothing uses $%s", name, v.Name)
			}
		}
		for _, used := range submatches(`\$\{?([a-z_]+)`, string(text)) {
			if !slices.Contains(defined, used) {
				t.Errorf("%s: $%s is not defined", name, used)
			}
		}
		for _, uid := range submatches(`"/d/([\w-]+)`, string(text)) {
			if files[uid+".json"] == nil {
				t.Errorf("%s links to %s, which does not exist", name, uid)
			}
		}
		for _, metric := range submatches(`\b((?:causeway|hubble)_[a-z0-9_]+)[\[{ ),]`, string(text)) {
			if !strings.Contains(string(reference), "`"+strings.TrimSuffix(metric, "_bucket")+"`") {
				t.Errorf("%s uses %s, which is not in the reference", name, metric)
			}
		}
		checkLayout(t, d)
		for _, p := range d.Panels {
			checkPanel(t, name+": "+p.Title, p)
		}
	}
}

// checkLayout wants a grid without overlaps and gaps.
func checkLayout(t *testing.T, d parsed) {
	var taken []image.Rectangle
	var all image.Rectangle
	area := 0
	for i, p := range d.Panels {
		at := image.Rect(p.GridPos.X, p.GridPos.Y, p.GridPos.X+p.GridPos.W, p.GridPos.Y+p.GridPos.H)
		if p.ID != i+1 || at.Empty() || slices.ContainsFunc(taken, at.Overlaps) {
			t.Errorf("%s: %s has ID %d at %v", d.UID, p.Title, p.ID, at)
		}
		taken, all, area = append(taken, at), all.Union(at), area+at.Dx()*at.Dy()
	}
	if all.Dx() != columns || area != all.Dx()*all.Dy() {
		t.Errorf("%s: the panels cover %d cells of %v", d.UID, area, all)
	}
}

func checkPanel(t *testing.T, name string, p parsedPanel) {
	if p.Type == "row" {
		return
	}
	if p.Description == "" || p.FieldConfig.Defaults.Unit == "" || len(p.Targets) == 0 || p.Datasource.UID != "${datasource}" {
		t.Errorf("%s lacks a description, unit, query or data source", name)
		return
	}
	if p.Type == "timeseries" && strings.Contains(p.Targets[0].Expr, "_bucket") && !p.Targets[0].Exemplar {
		t.Errorf("%s shows latency without exemplars", name)
	}
	for _, q := range p.Targets {
		if !strings.Contains(q.Expr, "$cluster") {
			t.Errorf("%s ignores the cluster variable: %s", name, q.Expr)
		}
		if p.Type == "timeseries" && q.LegendFormat == "" {
			t.Errorf("%s has no legend for %s", name, q.Expr)
		}
	}
}
