package view

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/cilium/statedb"
	"golang.org/x/net/http/httpguts"

	"causeway/agent/api"
	"causeway/internal/routing"
	"causeway/internal/routing/match"
	"causeway/lb"
)

func parseQuestion(q api.GatewayQuestion) (*url.URL, http.Header, error) {
	if !strings.Contains(q.URL, "://") {
		q.URL = "http://" + q.URL
	}
	u, err := url.Parse(q.URL)
	if err != nil {
		return nil, nil, api.Invalid("invalid URL: %w", err)
	}
	if q.Method != "" && !httpguts.ValidHeaderFieldName(q.Method) {
		return nil, nil, api.Invalid("%.40q is not an HTTP method", q.Method)
	}
	header := http.Header{}
	for _, line := range q.Headers {
		name, value, ok := strings.Cut(line, ":")
		if !ok || !httpguts.ValidHeaderFieldName(name) {
			return nil, nil, api.Invalid(`the header %.40q is not of the form "Name: value"`, line)
		}
		header.Add(name, strings.TrimSpace(value))
	}
	return u, header, nil
}

// index builds the same route index as a proxy.
func (v View) index(read statedb.ReadTxn) *match.Index {
	x := match.NewIndex()
	for row := range v.Tables.Gateways.All(read) {
		x.Apply(routing.Change{Gateway: row.Object})
	}
	for row := range v.Tables.GatewayListeners.All(read) {
		x.Apply(routing.Change{Listeners: row.Object})
	}
	for row := range v.Tables.GatewayRoutes.All(read) {
		x.Apply(routing.Change{Route: row.Object})
	}
	return x
}

func (v View) explain(q api.GatewayQuestion) (answers []api.GatewayAnswer, err error) {
	u, header, err := parseQuestion(q)
	if err != nil {
		return nil, err
	}
	source, err := netip.ParseAddr(q.Source)
	if err != nil && q.Source != "" {
		return nil, api.Invalid("the source %.60q is not an IP address", q.Source)
	}
	if !v.Listed() {
		return nil, api.Unavailable(notListed)
	}
	read := v.Tables.DB.ReadTxn()
	x := v.index(read)
	all, err := x.ExplainFrom(source.Unmap().WithZone(""), strings.ToUpper(q.Method), u, header)
	if err != nil {
		return nil, api.Invalid("%w", err)
	}
	name, _ := match.Hostname([]byte(cmp.Or(header.Get("Host"), u.Host)))
	for _, e := range all {
		if !isNamed(api.ObjectRef(e.Gateway.ID), q.Gateway) {
			continue
		}
		a := v.answer(read, e)
		if l := e.Listener; l != nil && u.Scheme != "http" && terminatesTLS(l.Listener) {
			for _, id := range x.Certificates(l, name) {
				a.Certificates = append(a.Certificates, api.ObjectRef(id))
			}
			if a.Certificates == nil {
				a.Served, a.Status, a.Outcome = false, 0, fmt.Sprintf("the TLS handshake fails, "+
					"because there is no certificate for %s", name)
			}
		}
		answers = append(answers, a)
	}
	switch {
	case len(answers) > 0:
		return answers, nil
	case q.Gateway != "":
		return nil, api.Missing(`no gateway named %.200q listens on that URL's port; `+
			`"clustermesh gateway list" shows the listeners`, q.Gateway)
	}
	return nil, api.Missing(`no gateway listens on that URL's port; ` +
		`"clustermesh gateway list" shows the listeners`)
}

// isNamed reports whether name is empty or [KIND/][NAMESPACE/]NAME of ref.
func isNamed(ref api.ObjectRef, name string) bool {
	forms := []string{"", ref.String(), ref.Name, ref.Namespace + "/" + ref.Name, ref.Kind + "/" + ref.Name}
	return slices.ContainsFunc(forms, func(form string) bool { return strings.EqualFold(form, name) })
}

func (v View) answer(read statedb.ReadTxn, e match.Explanation) api.GatewayAnswer {
	a := api.GatewayAnswer{Gateway: api.ObjectRef(e.Gateway.ID), Path: e.Path, Why: e.Why, Status: e.Status}
	if e.Listener != nil {
		a.Listener = new(listenerOf(e.Gateway, e.Listener.Key.Of, e.Listener.Listener))
	}
	if e.Entry == nil {
		if a.Outcome = "the connection is closed"; a.Status != 0 {
			a.Served, a.Outcome = e.ToHTTPS, responds(a.Status)
		}
		return a
	}
	a.Rule, a.Why = new(ruleOf(e.Entry)), whyItWins(e.Entry, e.Outranked)
	for _, other := range e.Outranked {
		a.Outranked = append(a.Outranked, ruleOf(other))
	}
	rule := e.Entry.Rule
	filters := rule.Filters
	if e.ToHTTPS {
		filters = slices.Concat([]routing.Filter{{Redirect: routing.ToHTTPS}}, filters)
	}
	a.Filters = slices.Concat(describeGateway(e.Gateway), describeFilters(filters), describeLimits(rule.Rule))
	for _, b := range rule.Backends {
		a.Backends = append(a.Backends, v.backend(read, b))
	}
	if e.Canary != nil {
		for _, b := range e.Canary.Backends {
			shown := v.backend(read, b)
			shown.Canary = describeCanary(e.Canary.Canary)
			a.Backends = append(a.Backends, shown)
		}
	}
	a.Served, a.Status, a.Outcome = outcome(rule.Closed, filters, a.Backends, e.From)
	if p := e.Listener.Protocol; !a.Served && p != routing.HTTP && p != routing.HTTPS {
		_, reason, _ := strings.Cut(a.Outcome, ": ")
		a.Status, a.Outcome = 0, "the connection is closed: "+reason
	}
	return a
}

func ruleOf(e *match.Entry) api.GatewayRule {
	return api.GatewayRule{
		Route: routeRef(e.Rule.Route.ID), Name: cmp.Or(e.Rule.Name, strconv.Itoa(e.Rule.Index)), Match: e.String(),
	}
}

// whyItWins compares the winner with the runner-up.
func whyItWins(e *match.Entry, outranked []*match.Entry) string {
	if len(outranked) == 0 {
		return "it is the only rule that matches"
	}
	winner, second := e.Rule.Route, outranked[0].Rule.Route
	hostsOf := func(r *match.Route) (all []string) {
		for _, p := range r.Parents {
			all = append(all, p.Hostnames...)
		}
		return all
	}
	switch {
	case e.String() != outranked[0].String():
		return "its host or conditions are more specific than the other rules'"
	case winner == second:
		return "it comes first in its route"
	case !slices.Equal(hostsOf(winner), hostsOf(second)):
		return "its route has a more specific hostname, or else is older or first by name"
	case winner.Created < second.Created:
		return "its route is the oldest with these conditions"
	}
	return "its route is the first by name among those of the same age and conditions"
}

func responds(status int) string {
	return fmt.Sprintf("the gateway responds with %d %s", status, http.StatusText(status))
}

// outcome predicts a rule's result. It assumes that rate limits and authorization
// admit the client, and source ranges too if its address is not known.
func outcome(
	closed *routing.Closed, filters []routing.Filter, backends []api.GatewayBackend, from match.Origin,
) (served bool, status int, text string) {
	if closed != nil {
		return false, closed.Status, responds(closed.Status) + ": " + closed.Reason
	}
	for _, f := range filters {
		if r := f.Redirect; r != nil && (!r.IfPlain || !from.HTTPS) {
			return true, r.Status, responds(r.Status)
		}
		if f.Sources != nil && from.Address.IsValid() && !f.Sources.Admits(from.Address) {
			why := fmt.Sprintf(": the rule's source ranges do not admit %s", from.Address)
			return false, http.StatusForbidden, responds(http.StatusForbidden) + why
		}
	}
	var total, valid, reachable int64
	for _, b := range backends {
		if b.Canary != "" {
			continue
		}
		if total += int64(b.Weight); b.Invalid == "" {
			valid += int64(b.Weight)
		}
		if len(b.Clusters) > 0 {
			reachable += int64(b.Weight)
		}
	}
	switch {
	case valid == 0:
		return false, http.StatusInternalServerError,
			responds(http.StatusInternalServerError) + ": the rule has no valid backend with a weight"
	case reachable == 0:
		return false, http.StatusServiceUnavailable,
			responds(http.StatusServiceUnavailable) + ": no backend has an endpoint"
	case reachable < total:
		return true, 0, fmt.Sprintf("forwarded to a backend, "+
			"but %.3g%% fail because theirs is invalid or has no endpoint", 100*float64(total-reachable)/float64(total))
	}
	return true, 0, "forwarded to a backend"
}

func (v View) backend(read statedb.ReadTxn, b routing.Backend) api.GatewayBackend {
	out := api.GatewayBackend{
		Service: b.ServicePort.String(), Weight: b.Weight, Invalid: b.Invalid, Filters: describeBackend(b),
	}
	if b.Invalid != "" {
		return out
	}
	clusters := map[string]api.GatewayEndpoints{}
	for t := range v.Tables.EachTargetOf(read, b.Service) {
		if t.Port != b.Key(lb.TCP, t.Port.Family) {
			continue
		}
		key := t.Cluster + " " + t.Port.Family.String()
		c, address := clusters[key], netip.AddrPortFrom(t.Address, t.Number)
		if c.Cluster, c.Family = t.Cluster, t.Port.Family.String(); t.Quarantined {
			c.Quarantined = append(c.Quarantined, address)
		} else {
			c.Ready = append(c.Ready, address)
		}
		clusters[key] = c
	}
	for _, key := range slices.Sorted(maps.Keys(clusters)) {
		out.Clusters = append(out.Clusters, clusters[key])
	}
	return out
}
