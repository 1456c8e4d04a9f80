package server

import (
	"cmp"
	"net/http"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
)

// maxTroubledServices bounds the Services in a status.
const maxTroubledServices = 100

var (
	metricFailedOver = describe("service_failed_over",
		"1 while a cluster that should serve this node's clients of a global Service does not, and others do. "+
			"Absent otherwise.", "service", "client_cluster", "lost_cluster")
	metricFailovers = describe("service_failovers_total",
		"Failovers of global Services that this node has recorded. Those of a flapping Service are left out.")
)

// history serves api.PathHistory.
func (s *Server) history(w http.ResponseWriter, r *http.Request) {
	values := r.URL.Query()
	q := api.HistoryQuery{Scope: flow.Scope(values.Get("scope")), Service: values.Get("service")}

	var err error
	q.Since, err = time.ParseDuration(cmp.Or(values.Get("since"), "0"))
	if err != nil || q.Since < 0 {
		api.Answer(w, nil, api.Invalid("since %q: want a duration such as 15m", values.Get("since")))
		return
	}
	if err := q.Scope.Check(); err != nil {
		api.Answer(w, nil, api.Invalid("%w", err))
		return
	}

	history, err := s.QueryHistory(r.Context(), q)
	api.Answer(w, history, err)
}

// addTroubledServices adds the Services that are down or have failed over.
func (s *Server) addTroubledServices(out *api.Status) {
	if s.History == nil {
		return
	}
	all := s.History.Services()
	out.Services = all[:min(len(all), maxTroubledServices)]
	out.MoreServices = len(all) - len(out.Services)
}

func (e emitter) failovers(s snapshot) {
	e.counter(metricFailovers, s.failovers)
	for _, service := range s.troubled {
		if service.Kind != api.EventFailover {
			continue
		}
		for _, lost := range service.Lost {
			if lost.Why != api.LostDrained {
				e.gauge(metricFailedOver, 1, service.Subject(), service.Cluster, lost.Cluster)
			}
		}
	}
}
