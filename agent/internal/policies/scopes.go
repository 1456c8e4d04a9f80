package policies

import "causeway/lb/routing"

// pastSources reports whether the source ranges among a row's filters admit the
// client, and otherwise ends the trace.
func (tr trace) pastSources(row routing.ID, filters []routing.Filter) (_ trace, admitted bool) {
	client := tr.leg.origin.Address
	if !client.IsValid() {
		client = tr.from.Address
	}
	for _, f := range filters {
		if f.Sources != nil && !f.Sources.Admits(client) {
			return tr.rejectedBy("the source ranges of %s exclude %s", row, client), false
		}
	}
	return tr, true
}

// pastService is pastSources for the filters of a Service port.
func (e *explainer) pastService(tr trace, port routing.ServicePort) (_ trace, admitted bool) {
	if s := e.routes().FiltersOf(port); s != nil {
		for _, row := range s.Rows {
			if tr, admitted := tr.pastSources(row.ID, row.Filters); !admitted {
				return tr, false
			}
		}
	}
	return tr, true
}
