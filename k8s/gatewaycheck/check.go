package gatewaycheck

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/k8s/internal/foreign"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/globaldns/declare"
	"causeway/lb/routing"
)

const (
	kindConfigMap     = "ConfigMap"
	kindServiceImport = "ServiceImport"
)

// checkedKinds are those that get a verdict.
var checkedKinds = append([]string{routing.KindIngress, routing.KindEnvoyConfig, routing.KindClusterwideEnvoyConfig}, gatewayKinds...)

// contextKinds can change the verdicts, and cannot be found through references.
var contextKinds = []string{routing.KindIngressClass, "ReferenceGrant", routepolicy.Kind, kindClass, kindNamespace}

// referredKinds are assumed to exist if they cannot be read.
var referredKinds = []string{routing.KindService, kindServiceImport, routing.KindSecret, kindConfigMap}

// check is the state of one run.
type check struct {
	objects map[routing.ID]objects.Object
	// sources has the place of each object in the files, and is nil for a cluster.
	sources map[routing.ID]string
	classes []*networkingv1.IngressClass
	// namespace, if set, selects the objects to report. Others may affect them.
	namespace string
	// fetch adds objects that are referred to, and returns those that it cannot read.
	fetch func([]routing.ID) (unknown []routing.ID, err error)
	// placeholders stand in for the unknown objects, which assumed has by user.
	placeholders map[routing.ID]objects.Object
	assumed      map[routing.ID][]routing.ID
	// unlisted has the kinds of which a cluster may have more objects than could be listed.
	unlisted map[string]bool
	// nginxHidden is set if the user may not look for ingress-nginx's ConfigMap in all namespaces.
	nginxHidden bool
	attachments []foreign.Object
	network     network
	// fetchPods adds a namespace's pods to the network.
	fetchPods func(namespace string) error
	report    Report
}

func newCheck() *check {
	return &check{
		objects: map[routing.ID]objects.Object{}, sources: map[routing.ID]string{}, unlisted: map[string]bool{},
		placeholders: map[routing.ID]objects.Object{}, assumed: map[routing.ID][]routing.ID{},
		network:   network{namespaces: map[string]map[string]string{}, pods: map[string][]corev1.PodTemplateSpec{}},
		fetchPods: func(string) error { return nil },
		report:    Report{Objects: []Object{}, Summary: map[Verdict]int{}},
	}
}

func (c *check) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(c.report.Notes, text) {
		c.report.Notes = append(c.report.Notes, text)
	}
}

func compareIDs(a, b routing.ID) int {
	return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Name, b.Name), cmp.Compare(a.Kind, b.Kind))
}

// all returns the objects of type T, in order.
func all[T objects.Object](c *check) (found []T) {
	for _, o := range c.objects {
		if typed, ok := o.(T); ok {
			found = append(found, typed)
		}
	}
	slices.SortFunc(found, func(a, b T) int { return compareIDs(objects.IDOf(a), objects.IDOf(b)) })
	return found
}

// outcome is what a translator has made of the objects.
type outcome struct {
	translator *gateway.Translator
	events     map[routing.ID][]gateway.Event
	routes     map[routing.ID]*routing.Route
	gateways   map[routing.ID]*routing.Gateway
	// statuses has the objects whose status has changed.
	statuses map[routing.ID]objects.Object
}

// translate uses a new translator, whose first Flush has all Events and rows.
func (c *check) translate() outcome {
	t := gateway.New(gateway.Config{Namespace: "causeway"})
	for _, from := range []map[routing.ID]objects.Object{c.objects, c.placeholders} {
		for _, o := range from {
			t.Put(o)
		}
	}
	for _, class := range c.handedOver() {
		t.Put(class)
	}
	for _, class := range c.gatewayClasses() {
		t.Put(class)
	}

	changes := t.Flush(time.Time{})
	out := outcome{
		translator: t, events: map[routing.ID][]gateway.Event{},
		routes: map[routing.ID]*routing.Route{}, gateways: map[routing.ID]*routing.Gateway{},
		statuses: map[routing.ID]objects.Object{},
	}
	for _, o := range changes.Statuses {
		out.statuses[objects.IDOf(o)] = o
	}
	for _, e := range changes.Events {
		if e.Message == declare.Disabled {
			continue // The check does not know the cluster's zones.
		}
		id := objects.IDOf(e.Object)
		out.events[id] = append(out.events[id], e)
	}
	for _, row := range changes.Rows {
		if row.Route != nil {
			out.routes[row.Route.ID] = row.Route
		} else if row.Gateway != nil {
			out.gateways[row.Gateway.ID] = row.Gateway
		}
	}
	return out
}

// resolve translates until each reference has been followed or assumed.
func (c *check) resolve() (outcome, error) {
	tried := map[routing.ID]bool{}
	for {
		out := c.translate()
		users := map[routing.ID][]routing.ID{}
		for user, missing := range out.translator.Missing() {
			for _, id := range missing {
				if !tried[id] && c.follows(user, id) {
					users[id] = append(users[id], user)
				}
			}
		}
		if len(users) == 0 {
			return out, nil
		}
		unknown, err := c.fetch(slices.SortedFunc(maps.Keys(users), compareIDs))
		if err != nil {
			return out, err
		}
		for id := range users {
			tried[id] = true
		}
		for _, id := range unknown {
			slices.SortFunc(users[id], compareIDs)
			c.assume(id, users[id])
		}
	}
}

// follows reports whether a reference can change a verdict.
func (c *check) follows(user, to routing.ID) bool {
	if to.Kind == kindServiceImport {
		// For other kinds, a ServiceImport is an alternative to a Service.
		return c.namesImport(user) || (c.sources == nil && slices.Contains(checkedKinds, user.Kind))
	}
	return slices.Contains(checkedKinds, user.Kind) || user.Kind == routing.KindIngressClass ||
		user.Kind == routepolicy.Kind
}

// namesImport reports whether an object's references to ServiceImports are explicit.
func (c *check) namesImport(user routing.ID) bool {
	text, _ := json.Marshal(c.objects[user]) // It was decoded from JSON.
	return user.Kind == routing.KindIngress || bytes.Contains(text, []byte(`"kind":"`+kindServiceImport+`"`))
}

// run completes the report.
func (c *check) run() (*Report, error) {
	c.classes = all[*networkingv1.IngressClass](c)
	c.assumeParents()
	c.assumeNamespaces()
	out, err := c.resolve()
	if err != nil {
		return nil, err
	}

	attached, unattached := c.attachmentFindings(out)
	controllers := c.nginxControllers()
	for _, v := range Verdicts {
		c.report.Summary[v] = 0
	}
	for _, id := range slices.SortedFunc(maps.Keys(c.objects), compareIDs) {
		if id.Kind == routing.KindIngressClass {
			for _, e := range out.events[id] {
				c.note("%s: %s", id, e.Message)
			}
		}
		o, err := c.judge(id, out, controllers)
		if err != nil {
			return nil, err
		}
		if o.Verdict != "" {
			o.Findings = append(o.Findings, attached[id]...)
		}
		c.report.add(o)
	}
	for _, o := range unattached {
		c.report.add(o)
	}

	c.report.Grants = c.missingGrants(out)
	return &c.report, nil
}

// add gives an object its worst verdict, and omits it if it has none.
func (r *Report) add(o Object) {
	slices.SortStableFunc(o.Findings, func(a, b Finding) int { return b.Verdict.Rank() - a.Verdict.Rank() })
	if len(o.Findings) > 0 && o.Findings[0].Verdict.Rank() > o.Verdict.Rank() {
		o.Verdict = o.Findings[0].Verdict
	}

	if o.Verdict != "" {
		r.Objects = append(r.Objects, o)
		r.Summary[o.Verdict]++
	}
}

func (c *check) reports(namespace string) bool { return c.namespace == "" || c.namespace == namespace }

// judge returns neither a verdict nor findings for an object that is not reported.
func (c *check) judge(id routing.ID, out outcome, controllers []nginxInstance) (o Object, err error) {
	o = Object{ID: id, Source: c.sources[id], Assumed: c.assumed[id]}
	switch {
	case id.Kind == kindConfigMap:
		o.Findings = c.lostPorts(c.objects[id].(*corev1.ConfigMap))
	case !c.reports(id.Namespace):
	case id.Kind == routepolicy.Kind:
		o.Findings = out.policyFindings(id)
	case id.Kind == routing.KindIngress:
		ing := c.objects[id].(*networkingv1.Ingress)
		o.Class = c.classOf(ing)
		o.Verdict = Works
		class := c.class(o.Class)
		o.Findings, err = c.deniedBackends(out.routes[id])
		o.Findings = slices.Concat(out.ingressFindings(id, class != nil && isNginx(class.Spec.Controller)),
			c.lostSettings(ing, controllers, out), c.lostPrivacy(ing, o.Class, out), c.deniedClients(o.Class), o.Findings)
		c.noteController(o.Class)
	case slices.Contains(gatewayKinds, id.Kind):
		err = c.judgeGatewayObject(&o, out)
	case slices.Contains(checkedKinds, id.Kind):
		o.Verdict, o.Findings = out.envoyFindings(id)
	}
	return o, err
}

func (out outcome) policyFindings(id routing.ID) (findings []Finding) {
	problems, restricts := out.translator.LostTargets(id)
	for _, problem := range problems {
		f := Finding{Verdict: Ignored, Field: "spec.targetRefs", Message: problem + ". Correct the reference"}
		if restricts {
			f.Verdict = Exposed
			f.Message = f.Message + ": until then, its access controls protect nothing there"
		}
		findings = append(findings, f)
	}
	return findings
}

// ingressFindings takes byNginx if ingress-nginx is known to serve the Ingress today.
func (out outcome) ingressFindings(id routing.ID, byNginx bool) (findings []Finding) {
	closed := false
	for _, e := range out.events[id] {
		f := Finding{Verdict: Differs, Reason: e.Reason, Message: e.Message}
		if e.FailsRequests() {
			f.Verdict = Closed
			closed = true
		} else if unknown, foreign := e.IgnoredByNginx(); unknown || (foreign && byNginx) {
			f.Verdict = Works
		}
		findings = append(findings, f)
	}
	if route := out.routes[id]; route != nil && !closed {
		// What closes it is reported on another object.
		if i := slices.IndexFunc(route.Rules, func(r routing.Rule) bool { return r.Closed != nil }); i >= 0 {
			findings = append(findings, Finding{Verdict: Closed, Message: route.Rules[i].Closed.Reason})
		}
	}
	return findings
}

func (out outcome) envoyFindings(id routing.ID) (verdict Verdict, findings []Finding) {
	report, _ := out.translator.EnvoyReport(id)
	verdict = Verdict(cmp.Or(report.Verdict, envoyconfig.Ignored))
	for _, f := range report.Findings {
		finding := Finding{Verdict: Differs, Field: f.Path, Message: f.Message}
		switch {
		case verdict == Ignored && f.Path == "metadata" && !f.Rejected:
			finding.Verdict = Works // Cilium has generated the object, which is not needed.
		case f.Rejected, verdict == Ignored:
			finding.Verdict = verdict
		}
		findings = append(findings, finding)
	}
	return verdict, findings
}
