package dashboards

import "fmt"

// Grafana's IDs of units.
const (
	count     = "short"
	perSecond = "cps"
	requests  = "reqps"
	packets   = "pps"
	bytesRate = "Bps"
	size      = "bytes"
	seconds   = "s"
	duration  = "dtdurations"
	ratio     = "percentunit"
	dollars   = "currencyUSD"
)

type panel struct {
	kind, title, description, unit string
	width, height                  int
	queries                        []query
	stacked, exemplars             bool
	// alarm is the value from which a stat is red, if it is not 0.
	alarm float64
	// link is a table's column that links to a dashboard, and the URL.
	link [2]string
	// value names a table's value column.
	value string
}

type query struct{ expr, legend string }

// stat is a headline number.
func stat(title, unit, description, expr string) panel {
	return panel{kind: "stat", title: title, unit: unit, description: description, width: 4, height: 4, queries: []query{{expr: expr}}}
}

func graph(title, unit, description string, queries ...query) panel {
	return panel{kind: "timeseries", title: title, unit: unit, description: description, width: 12, height: 8, queries: queries}
}

// table shows an instant query, largest value first.
func table(title, value, unit, description, expr string) panel {
	return panel{kind: "table", title: title, value: value, unit: unit, description: description, width: 12, height: 8, queries: []query{{expr: expr}}}
}

// latency shows quantiles of a histogram, with its exemplars.
func latency(title, description, buckets string) panel {
	p := graph(title, seconds, description+" Each dot is a sampled request and links to its trace.")
	for _, percent := range []int{99, 90, 50} {
		p.queries = append(p.queries, query{quantile(percent, "le", buckets), fmt.Sprint("p", percent)})
	}
	return p.withExemplars()
}

func quantile(percent int, by, buckets string) string {
	return fmt.Sprintf("histogram_quantile(0.%d, %s)", percent, rate(by, buckets))
}

// rate sums a counter's rate over the selected agents.
func rate(by, selector string) string {
	if by == "" {
		return "sum(rate(" + selector + "[]) HERE)"
	}
	return "sum by (" + by + ") (rate(" + selector + "[]) HERE)"
}

// total sums a counter's increase over the dashboard's time range. A new series
// counts in full, because increase() would miss its first event.
func total(by, selector string) string {
	return fmt.Sprintf("sum by (%s) (((%[2]s unless %[2]s offset $__range) or increase(%[2]s[$__range])) HERE) > 0", by, selector)
}

// share is 0 instead of absent if only part has no series.
func share(part, whole string) string {
	return fmt.Sprintf("(%s or 0 * %s) / (%s > 0)", part, whole, whole)
}

func top(n int, expr string) string { return fmt.Sprintf("topk(%d, %s)", n, expr) }

// orZero is for counters that have no series until their first event.
func orZero(expr string) string { return expr + " or vector(0)" }

func (p panel) stack() panel             { p.stacked = true; return p }
func (p panel) withExemplars() panel     { p.exemplars = true; return p }
func (p panel) wide(width int) panel     { p.width = width; return p }
func (p panel) redFrom(at float64) panel { p.alarm = at; return p }

func (p panel) linking(column, dashboard, variables string) panel {
	p.link = [2]string{column, "/d/causeway-" + dashboard + "?${__url_time_range}&${datasource:queryparam}&" + variables}
	return p
}

func (p panel) render(d dashboard) object {
	var targets []object
	for i, q := range p.queries {
		target := object{
			"refId": string(rune('A' + i)), "datasource": datasource, "expr": d.expand(q.expr), "legendFormat": q.legend,
			"exemplar": p.exemplars && i == 0, "range": p.kind == "timeseries", "instant": p.kind != "timeseries",
		}
		if p.kind == "table" {
			target["format"] = "table"
		}
		targets = append(targets, target)
	}
	defaults := object{"unit": p.unit}
	out := object{
		"type": p.kind, "title": p.title, "description": p.description, "datasource": datasource, "targets": targets,
		"fieldConfig": object{"defaults": defaults, "overrides": p.overrides()},
	}
	switch p.kind {
	case "stat":
		defaults["color"], defaults["thresholds"] = object{"mode": "thresholds"}, p.thresholds()
		out["options"] = object{"colorMode": "value", "graphMode": "none", "textMode": "value", "reduceOptions": object{"calcs": []string{"lastNotNull"}}}
	case "timeseries":
		defaults["color"], defaults["min"], defaults["custom"] = object{"mode": "palette-classic"}, 0, p.lines()
		out["options"] = object{
			"legend":  object{"showLegend": true, "displayMode": "list", "placement": "bottom"},
			"tooltip": object{"mode": "multi", "sort": "desc"},
		}
	case "table":
		out["options"] = object{"showHeader": true, "sortBy": []object{{"displayName": p.value, "desc": true}}}
		out["transformations"] = []object{{"id": "organize", "options": object{"excludeByName": object{"Time": true}, "renameByName": object{"Value": p.value}}}}
	}
	return out
}

func (p panel) thresholds() object {
	steps := []object{{"color": "blue", "value": nil}}
	if p.alarm != 0 {
		steps = []object{{"color": "green", "value": nil}, {"color": "red", "value": p.alarm}}
	}
	return object{"mode": "absolute", "steps": steps}
}

func (p panel) lines() object {
	style := object{"drawStyle": "line", "lineWidth": 1, "fillOpacity": 8, "showPoints": "never"}
	if p.stacked {
		style["fillOpacity"], style["stacking"] = 35, object{"mode": "normal", "group": "A"}
	}
	return style
}

func (p panel) overrides() []object {
	column := p.link[0]
	url := p.link[1]
	if column == "" {
		return []object{}
	}
	return []object{{
		"matcher":    object{"id": "byName", "options": column},
		"properties": []object{{"id": "links", "value": []object{{"title": "Open dashboard", "url": url}}}},
	}}
}
