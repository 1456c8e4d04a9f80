// Package dashboards defines Causeway's Grafana dashboards and renders them as
// JSON, for the Helm chart and for "clustermesh dashboards".
//
// The queries need no labels besides those of a plain scrape. They find a
// series' cluster and node by joining it with causeway_info. The label "cluster"
// belongs to the user's monitoring, and may be absent or have other names.
package dashboards

import (
	"bytes"
	"encoding/json"
	"strings"
)

// Files returns each dashboard's JSON by file name.
func Files() map[string][]byte {
	files := map[string][]byte{}
	for _, d := range []dashboard{mesh(), services(), gateway(), policy(), node(), cost()} {
		var text bytes.Buffer
		encoder := json.NewEncoder(&text)
		encoder.SetIndent("", "  ")
		encoder.SetEscapeHTML(false)
		if err := encoder.Encode(d.render()); err != nil {
			panic(err) // It has only strings, numbers and collections of them.
		}
		files[d.uid()+".json"] = text.Bytes()
	}
	return files
}

type object = map[string]any

type dashboard struct {
	name, description string
	// agents are label matchers for causeway_info that select the agents.
	agents    string
	variables []variable
	rows      []row
}

// A row's panels are laid out left to right, and wrap at 24 columns.
type row struct {
	title  string
	panels []panel
}

func section(title string, panels ...panel) row { return row{title, panels} }

type variable struct {
	name, label, query string
	// regex extracts a part of each value.
	regex string
	// single has no "All" option.
	single bool
	// text is the default of a text box, which has no query.
	text string
}

var (
	clusterVariable = variable{name: "cluster", label: "Cluster", query: "label_values(causeway_info, local_cluster)"}
	inClusters      = `local_cluster=~"$cluster"`
	datasource      = object{"type": "prometheus", "uid": "${datasource}"}
)

func (d dashboard) uid() string { return "causeway-" + strings.ToLower(d.name) }

// expand replaces the abbreviations in a query:
//
//	[]         the range of a rate
//	HERE       keeps the series of the selected agents
//	WITH_FROM  also adds the agent's local_cluster
//	WITH_NODE  also adds the agent's local_cluster and node
//	INFO       causeway_info of the selected agents
func (d dashboard) expand(query string) string {
	const target = "cluster, job, instance, pod" // Node IPs may repeat between clusters.
	info := "causeway_info{" + d.agents + "}"
	return strings.NewReplacer(
		"[]", "[$__rate_interval]",
		"HERE", "and on ("+target+") "+info,
		"WITH_FROM", "* on ("+target+") group_left (local_cluster) max by ("+target+", local_cluster) ("+info+")",
		"WITH_NODE", "* on ("+target+") group_left (local_cluster, node) max by ("+target+", local_cluster, node) ("+info+")",
		"INFO", info,
	).Replace(query)
}

func (d dashboard) render() object {
	variables := []object{{"name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus", "refresh": 1}}
	for _, v := range d.variables {
		variables = append(variables, v.render(d))
	}
	return object{
		"uid": d.uid(), "title": "Causeway / " + d.name, "description": d.description, "tags": []string{"causeway"},
		"schemaVersion": 39, "version": 1, "editable": true, "graphTooltip": 1, "refresh": "30s",
		"time":       object{"from": "now-1h", "to": "now"},
		"links":      []object{{"type": "dashboards", "title": "Causeway", "tags": []string{"causeway"}, "includeVars": true, "keepTime": true}},
		"templating": object{"list": variables},
		"panels":     d.panels(),
	}
}

func (v variable) render(d dashboard) object {
	if v.text != "" {
		return object{"name": v.name, "label": v.label, "type": "textbox", "query": v.text, "current": object{"text": v.text, "value": v.text}}
	}
	const onTimeRangeChange, alphabetical = 2, 1
	query := d.expand(v.query)
	out := object{
		"name": v.name, "label": v.label, "type": "query", "datasource": datasource, "query": query, "definition": query,
		"regex": v.regex, "refresh": onTimeRangeChange, "sort": alphabetical, "multi": !v.single, "includeAll": !v.single,
	}
	if !v.single {
		out["allValue"], out["current"] = ".*", object{"text": []string{"All"}, "value": []string{"$__all"}}
	}
	return out
}

const columns = 24

func (d dashboard) panels() (all []object) {
	x := 0
	y := 0
	bottom := 0
	place := func(p object, width, height int) {
		if x+width > columns {
			x = 0
			y = bottom
		}
		p["id"], p["gridPos"] = len(all)+1, object{"x": x, "y": y, "w": width, "h": height}
		x += width
		bottom = max(bottom, y+height)
		all = append(all, p)
	}
	for _, r := range d.rows {
		if r.title != "" {
			place(object{"type": "row", "title": r.title, "collapsed": false, "panels": []object{}}, columns, 1)
		}
		for _, p := range r.panels {
			place(p.render(d), p.width, p.height)
		}
	}
	return all
}
