package redact

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"time"

	"causeway/observe/api"
	"causeway/observe/flow"
	"causeway/policy"
)

// Client returns the user's view of an agent's API. It rejects every route that is
// not listed in routes, and those of flows, for which there is [View.Observer].
func (v View) Client(agent *api.Client) *api.Client {
	client := api.NewDialingClient(agent.Socket(), nil) // Its transport never dials.
	client.WrapTransport(func(http.RoundTripper) http.RoundTripper { return transport{v, agent} })
	return client
}

type transport struct {
	View
	agent *api.Client
}

var routes = map[string]func(transport, *http.Request) (any, error){
	"GET " + api.PathStatus: func(t transport, r *http.Request) (any, error) {
		status, err := t.agent.Status(r.Context())
		return t.Status(status), err
	},
	"GET " + api.PathServiceSummary: func(t transport, r *http.Request) (any, error) {
		if r.URL.Query().Has("others") {
			summary, err := t.agent.ServiceNames(r.Context())
			return t.Services(summary), err
		}

		detail := r.URL.Query().Get("detail")
		if !t.owns(detail) {
			detail = ""
		}
		summary, err := t.agent.ForService(r.URL.Query().Get("name")).ServiceSummary(r.Context(), detail)
		return t.Services(summary), err
	},
	"GET " + api.PathHistory: func(t transport, r *http.Request) (any, error) {
		values := r.URL.Query()
		since, err := time.ParseDuration(values.Get("since"))
		if err != nil {
			return nil, api.Invalid("since: %w", err)
		}
		q := api.HistoryQuery{Scope: flow.Scope(values.Get("scope")), Since: since, Service: values.Get("service")}
		history, err := t.agent.History(r.Context(), q)
		return t.History(history), err
	},
	"GET " + api.PathPolicies: func(t transport, r *http.Request) (any, error) {
		status, err := t.agent.PolicyStatus(r.Context())
		return t.Policies(status), err
	},
	"GET " + api.PathPolicyRules: func(t transport, r *http.Request) (any, error) {
		q := r.URL.Query()
		ref := policy.Ref{Cluster: q.Get("cluster"), Kind: q.Get("kind"), Namespace: q.Get("namespace"), Name: q.Get("name")}
		if !t.Has(ref.Namespace) {
			return nil, notReadable("this policy")
		}
		rules, err := t.agent.PolicyRules(r.Context(), ref)
		return listed(rules), err
	},
	"POST " + api.PathPolicyExplain: func(t transport, r *http.Request) (any, error) {
		var q api.PolicyQuestion
		if err := api.Decode(r, &q); err != nil {
			return nil, err
		}
		if !t.mayExplain(q.From) || !t.mayExplain(q.To) {
			return nil, notReadable("both ends")
		}
		answers, err := t.agent.ExplainPolicy(r.Context(), q)
		return t.Answers(answers), err
	},
	"GET " + api.PathGateways: func(t transport, r *http.Request) (any, error) {
		list, err := t.agent.Gateways(r.Context())
		return t.Gateways(list), err
	},
}

// notReadable is returned without asking the agent, so that it does not depend on
// whether the object exists.
func notReadable(what string) error {
	return api.Forbidden("it requires permission to list pods in the namespace of %s", what)
}

var errNoRoute = errors.New("the shared UI does not filter this request, and so rejects it")

func (t transport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Body != nil {
		defer r.Body.Close()
	}
	route := routes[r.Method+" "+r.URL.Path]
	if route == nil {
		return nil, errNoRoute
	}
	body, err := route(t, r)
	status := http.StatusOK
	var rejected *api.Error
	switch {
	case errors.As(err, &rejected):
		status = rejected.Status
		body = api.Error{Message: "the agent responded " + http.StatusText(rejected.Status)}
	case err != nil: // It is notReadable's, or about the connection.
		status, body = api.StatusOf(err), api.Error{Message: err.Error()}
	}
	encoded, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	return &http.Response{StatusCode: status, Body: io.NopCloser(bytes.NewReader(encoded))}, nil
}
