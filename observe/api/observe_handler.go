package api

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"

	"causeway/observe/flow"
)

// HandleObserver registers the routes that serve an observer's flows.
func HandleObserver(mux *http.ServeMux, o flow.Observer) {
	mux.HandleFunc("POST "+PathObserve, func(w http.ResponseWriter, r *http.Request) { observe(w, r, o) })
	mux.HandleFunc("GET "+PathObserveGraph, func(w http.ResponseWriter, r *http.Request) {
		graph, err := requestedGraph(r, o)
		Answer(w, graph, flowStatus(err))
	})
	mux.HandleFunc("GET "+PathObserveNodes, func(w http.ResponseWriter, r *http.Request) {
		var nodes []flow.NodeState
		scope, _, err := flowParameters(r, "scope")
		if err == nil {
			nodes, err = o.Nodes(r.Context(), scope)
		}
		Answer(w, nodes, flowStatus(err))
	})
}

// requestedGraph returns the edges of a window, or the series of a Service.
func requestedGraph(r *http.Request, o flow.Observer) (flow.Graph, error) {
	if r.URL.Query().Has("service") {
		scope, _, err := flowParameters(r, "scope", "service")
		if err != nil {
			return flow.Graph{}, err
		}
		return o.ServiceGraph(r.Context(), scope, r.URL.Query().Get("service"))
	}

	scope, window, err := flowParameters(r, "scope", "window")
	if err != nil {
		return flow.Graph{}, err
	}
	return o.Graph(r.Context(), scope, window)
}

// flowParameters parses the URL's parameters, and rejects those not in known.
func flowParameters(r *http.Request, known ...string) (scope flow.Scope, window time.Duration, err error) {
	values := r.URL.Query()
	for name := range values {
		if !slices.Contains(known, name) {
			return "", 0, Invalid("unknown parameter %q: want one of %v", name, known)
		}
	}
	if text := values.Get("window"); text != "" {
		window, err = time.ParseDuration(text)
		if err != nil || window < 0 {
			return "", 0, Invalid("window %q: want a duration such as 1m", text)
		}
	}
	scope = flow.Scope(values.Get("scope"))
	return scope, window, scope.Check()
}

func flowStatus(err error) error {
	switch {
	case errors.Is(err, flow.ErrInvalid):
		return Invalid("%w", err)
	case errors.Is(err, flow.ErrOff):
		return Unsupported("%w", err)
	}
	return err
}

func observe(w http.ResponseWriter, r *http.Request, o flow.Observer) {
	q, err := flow.ReadQuery(r.Body)
	if err != nil {
		Answer(w, nil, Invalid("%w", err))
		return
	}
	out := http.NewResponseController(w)
	// A client that has stopped reading must not delay the agent's shutdown.
	defer context.AfterFunc(r.Context(), func() { _ = out.SetWriteDeadline(time.Now()) })()
	w.Header().Set("Content-Type", "application/x-ndjson")
	lines := json.NewEncoder(w)
	started := false
	err = o.Observe(r.Context(), q, func(item flow.Item) error {
		started = true
		if err := lines.Encode(ObserveLine{Item: item}); err != nil || !q.Follow {
			return err
		}
		return out.Flush()
	})
	switch {
	case r.Context().Err() != nil:
		panic(http.ErrAbortHandler) // the client sees that the agent has stopped
	case err == nil:
		_ = lines.Encode(ObserveLine{End: true})
	case started:
		_ = lines.Encode(ObserveLine{Error: err.Error()})
	default:
		Answer(w, nil, flowStatus(err))
	}
}
