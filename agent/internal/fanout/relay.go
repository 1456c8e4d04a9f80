package fanout

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"causeway/clustermesh/peering"
	"causeway/observe/api"
)

// Without an API server, the CLI reaches the other nodes through its own agent. The
// first item of a response is the HTTP status, and the others are the body.

const relayTimeout = time.Minute

// apiCall is a read-only request to the local API of another node of this cluster.
type apiCall struct {
	Method string `json:"method"`
	URI    string `json:"uri"`
	Body   []byte `json:"body,omitempty"`
}

var errNotRelayed = errors.New("this request is not relayed between nodes: run the same command on that node")

// Handle registers [api.PathHistory] and [api.PathAtNode].
func (m *Mesh) Handle(mux *http.ServeMux) {
	mux.HandleFunc("GET "+api.PathHistory, m.serveHistory)
	mux.HandleFunc(api.PathAtNode+"/{node}/{path...}", func(w http.ResponseWriter, r *http.Request) {
		responded := false
		err := m.relay(w, r, func(item []byte) error {
			if responded {
				_, err := w.Write(item)
				return err
			}
			switch status, _ := strconv.Atoi(string(item)); {
			case status == http.StatusForbidden:
				return errNotRelayed
			case status < http.StatusOK || status > 599:
				return errors.New("sent an invalid response")
			default:
				responded = true
				w.WriteHeader(status)
				return nil
			}
		})
		if err != nil && !responded { // Otherwise the client finds the JSON truncated.
			api.Answer(w, nil, api.Unavailable("%w", err))
		}
	})
}

func (m *Mesh) relay(w http.ResponseWriter, r *http.Request, receive func([]byte) error) error {
	nodes := m.cfg.Nodes(m.cfg.Self.Cluster)
	i := slices.IndexFunc(nodes, func(n Node) bool { return n.Name == r.PathValue("node") })
	switch {
	case m.cfg.API == nil:
		return errors.New("agents on Kubernetes are reached with --context")
	case i < 0:
		return errors.New("the cluster has no such node")
	case nodes[i].Down != "":
		return errors.New(nodes[i].Down)
	}
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, api.MaxBody))
	if err != nil {
		return err
	}
	uri := url.URL{Path: "/" + r.PathValue("path"), RawQuery: r.URL.RawQuery}
	encoded, err := json.Marshal(request{Operation: callAPI, Node: nodes[i].Name, Call: &apiCall{r.Method, uri.String(), body}})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(r.Context(), relayTimeout)
	defer cancel()
	return m.cfg.Transport().AskNodeFlows(ctx, nodes[i].Endpoint.String(), encoded, receive)
}

// serveAPI responds only to this cluster's agents.
func (m *Mesh) serveAPI(ctx context.Context, req request, send func([]byte) error) (err error) {
	defer func() { // Handlers rely on net/http doing this.
		if p := recover(); p != nil {
			err = fmt.Errorf("the request failed: %v", p)
		}
	}()
	if m.cfg.API == nil || req.Call == nil || req.For != (reader{}) {
		return errNotRelayed
	}
	r, err := http.NewRequestWithContext(ctx, req.Call.Method, req.Call.URI, bytes.NewReader(req.Call.Body))
	if err != nil {
		return err
	}
	w := &itemWriter{header: http.Header{}, send: send}
	m.cfg.API().ServeHTTP(w, r)
	w.WriteHeader(http.StatusOK)
	return w.err
}

// itemWriter is an [http.ResponseWriter] that sends items, without the headers.
type itemWriter struct {
	header  http.Header
	send    func([]byte) error
	started bool
	err     error
}

func (w *itemWriter) Header() http.Header { return w.header }

func (w *itemWriter) WriteHeader(status int) {
	if !w.started {
		w.started, w.err = true, w.send([]byte(strconv.Itoa(status)))
	}
}

func (w *itemWriter) Write(data []byte) (int, error) {
	w.WriteHeader(http.StatusOK)
	for item := range slices.Chunk(data, peering.MaxFlowItem) {
		if w.err == nil {
			w.err = w.send(bytes.Clone(item)) // It is queued.
		}
	}
	return len(data), w.err
}
