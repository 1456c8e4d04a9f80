package view

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cilium/statedb"
	"golang.org/x/net/http/httpguts"

	"causeway/internal/l4"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
	"causeway/observe/api"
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
		x.Apply(routing.Change{Route: v.served(read, row.Object)})
	}
	return x
}

func (v View) explain(ctx context.Context, q api.GatewayQuestion) (answers []api.GatewayAnswer, err error) {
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
	ctx, cancel := context.WithTimeout(ctx, policyTimeout)
	defer cancel()
	for _, e := range all {
		if !isNamed(api.ObjectRef(e.Gateway.ID), q.Gateway) {
			continue
		}
		a := v.answer(read, e, prediction{
			index: x, from: e.From, otherHost: !sendsName(u, name),
			clientDenial: v.clientDenial(ctx, e, source.Unmap().WithZone(""), sentRequest{q.Method, u, header}),
			denialOf:     func(b api.GatewayBackend) denial { return v.denialOf(ctx, b) },
			preflight: strings.EqualFold(q.Method, http.MethodOptions) && header.Get("Origin") != "" &&
				header["Access-Control-Request-Method"] != nil,
		})
		if l := e.Listener; l != nil && u.Scheme != "http" && terminatesTLS(l.Listener) {
			for _, id := range x.Certificates(l, name) {
				a.Certificates = append(a.Certificates, api.ObjectRef(id))
			}
			if a.Certificates == nil {
				a.Checks = nil
				a.Served = false
				a.Status = 0
				a.Outcome = fmt.Sprintf("the TLS handshake fails, "+
					"because there is no certificate for %s", name)
			} else if fault := v.certificateFault(a.Certificates); fault != "" {
				a.Outcome += "; but clients that verify it refuse " + fault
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

// certificateFault describes a listener's certificate if none of its choices is valid now.
func (v View) certificateFault(choices []api.ObjectRef) (fault string) {
	now := time.Now()
	for _, ref := range choices {
		c := v.certificates([]routing.ID{routing.ID(ref)})[0]
		if state := c.StateAt(now); state != api.CertificateExpired && state != api.CertificateNotYetValid {
			return ""
		}
		fault = fmt.Sprintf("the certificate in %s, which %s", ref, c.Fault(now))
	}
	return fault
}

// sendsName reports whether a client of the URL sends that server name, or none.
func sendsName(u *url.URL, name []byte) bool {
	sent, _ := match.Hostname([]byte(u.Host))
	_, err := netip.ParseAddr(u.Hostname())
	return err == nil || string(sent) == string(name)
}

// isNamed reports whether name is empty or [KIND/][NAMESPACE/]NAME of ref.
func isNamed(ref api.ObjectRef, name string) bool {
	forms := []string{"", ref.String(), ref.Name, ref.Namespace + "/" + ref.Name, ref.Kind + "/" + ref.Name}
	return slices.ContainsFunc(forms, func(form string) bool { return strings.EqualFold(form, name) })
}

func (v View) answer(read statedb.ReadTxn, e match.Explanation, p prediction) api.GatewayAnswer {
	a := api.GatewayAnswer{Gateway: api.ObjectRef(e.Gateway.ID), Path: e.Path, Why: e.Why, Status: e.Status}
	l := e.Listener
	if l != nil {
		a.Listener = new(listenerOf(e.Gateway, l.Key.Of, l.Listener))
	}
	if e.Entry == nil && (l == nil || e.Status == 0) {
		a.Outcome = "the connection is closed"
		if a.Status != 0 {
			a.Outcome = responds(a.Status)
		}
		return a
	}
	p.tls = l.Protocol == routing.HTTPS
	p.stream = l.Protocol != routing.HTTP && l.Protocol != routing.HTTPS
	if len(e.Gateway.SourceRanges) > 0 && !e.From.Address.IsValid() {
		p.dependsOn("source ranges")
	}
	if l.ClientCAs != "" && !l.InsecureFallback {
		p.dependsOn("client certificate check")
	}
	own, later := laterFilters(p.index, e)
	p.all = slices.Concat(l.Filters, own, later)
	outer, outerLimits := cutUserLimits(l.Filters, slices.Concat(own, later))
	own, ownLimits := cutUserLimits(own, later)
	a.Filters = slices.Concat(describeGateway(e.Gateway), describeFilters(outer).of("listener"))
	o := p.beforeBackends(e)
	if e.Entry == nil {
		p.conclude(&a, cmp.Or(o, &outcome{status: e.Status}))
		return a
	}
	a.Rule, a.Why = new(ruleOf(e.Entry)), whyItWins(e.Entry, e.Outranked)
	for _, other := range e.Outranked {
		a.Outranked = append(a.Outranked, ruleOf(other))
	}
	rule := e.Entry.Rule
	if e.ToHTTPS {
		a.Filters = append(a.Filters, describeRedirect(routing.ToHTTPS))
	}
	a.Filters = slices.Concat(a.Filters, describeFilters(own), describeLimits(rule.Rule),
		describeFilters(outerLimits).of("listener, after authentication"),
		describeFilters(ownLimits).of("after authentication"))
	for _, b := range rule.Backends {
		a.Backends = append(a.Backends, v.backend(read, p.index, b))
	}
	if e.Canary != nil {
		for _, b := range e.Canary.Backends {
			shown := v.backend(read, p.index, b)
			shown.Canary = describeCanary(e.Canary.Canary)
			a.Backends = append(a.Backends, shown)
			if o == nil && slices.ContainsFunc(serviceFilters(p.index, b.ServicePort), restricts) {
				p.dependsOn("access controls of the canary's Service")
			}
		}
	}
	if o == nil {
		o = p.atBackends(rule.Backends, a.Backends)
	}
	p.conclude(&a, o)
	return a
}

func restricts(f routing.Filter) bool { return f.Restricts() }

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
	winner := e.Rule.Route
	second := outranked[0].Rule.Route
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

func (v View) backend(read statedb.ReadTxn, x *match.Index, b routing.Backend) api.GatewayBackend {
	out := api.GatewayBackend{
		Service: b.ServicePort.String(), Weight: b.Weight, Invalid: b.Invalid, Filters: describeBackend(b),
		External: b.External,
	}
	if b.Invalid != "" {
		return out
	}
	out.Filters = append(out.Filters, describeFilters(serviceFilters(x, b.ServicePort)).of("Service")...)
	out.Withheld = v.withheld(read, b)
	clusters := map[string]api.GatewayEndpoints{}
	for t := range v.Tables.EachTargetOf(read, b.Service) {
		if t.Port != b.Key(l4.TCP, t.Port.Family) {
			continue
		}
		key := t.Cluster + " " + t.Port.Family.String()
		c := clusters[key]
		address := netip.AddrPortFrom(t.Address, t.Number)
		c.Cluster, c.Family = t.Cluster, t.Port.Family.String()
		if t.Quarantined {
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
