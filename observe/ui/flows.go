package ui

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"causeway/observe/flow"
	"causeway/observe/flow/flowjoin"
)

const maxRows = 100

// flowList holds the latest matching flows, newest first.
type flowList struct {
	items []flowjoin.Item
	completeness
}

// flowTable is the input of the template "flow-table".
type flowTable struct {
	Rows []flowRow
	// Unavailable says why there are no rows, unless nothing matches.
	Unavailable string
	// Footer says what is left out, and Reach how far back the search went.
	Footer, Reach string
}

type flowsView struct {
	Form  filterForm
	Table flowTable
}

func (s *server) flowsPage(r *request) (*page, error) {
	sel, err := parseFilters(r.query)
	if err != nil {
		// The form keeps what was typed, so that it can be corrected.
		form := formOf(r.query)
		form.Error = err.Error()
		return &page{template: "flows", status: http.StatusBadRequest, Title: "Flows", Section: "flows", Data: flowsView{Form: form}}, nil
	}
	table, notices := s.flowTable(r, sel, maxRows)
	return &page{template: "flows", Title: "Flows", Section: "flows", Every: time.Second, Notices: notices, Data: flowsView{formOf(r.query), table}}, nil
}

func (s *server) flowTable(r *request, sel selection, rows int) (flowTable, []notice) {
	m := r.mesh
	res := loadFlows(s, r, fmt.Sprint("flows ", rows, sel.key), func(ctx context.Context) (flowList, error) { return fetchFlows(ctx, m, sel, rows) })
	t := flowTable{Unavailable: unavailable(res, "flows")}
	if t.Unavailable != "" {
		return t, nil
	}
	for _, item := range res.value.items {
		t.Rows = append(t.Rows, m.rowOf(item))
	}
	if len(t.Rows) == rows {
		t.Footer = fmt.Sprintf("Showing the latest %s. Older ones are hidden.", plural(rows, "flow"))
	} else if len(sel.query.States) > 0 {
		t.Footer = fmt.Sprintf("The state filter searches the latest %d records that match the other filters. Narrow those to look further back.", maxRecords)
	}
	if len(t.Rows) < rows {
		t.Reach = res.value.reach(sel.query.Query)
	}
	return t, append(outdated(res, "flows"), res.value.notices()...)
}

func fetchFlows(ctx context.Context, m *mesh, sel selection, rows int) (list flowList, err error) {
	sel.query.Last = uint64(rows)
	err = flowjoin.Observe(ctx, observers(m.views), sel.query, func(item flowjoin.Item) error {
		if item.Connection == nil && item.Record == nil {
			list.add(item.Item)
			return nil
		}
		selected := func(s *flow.Service) bool { return sel.includes(s.Name) }
		if len(sel.services) == 0 || slices.ContainsFunc(item.Services(), selected) {
			list.items = append(list.items, item)
		}
		return nil
	})
	slices.Reverse(list.items)
	return list, err
}
