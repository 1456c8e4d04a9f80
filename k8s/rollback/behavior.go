package rollback

import (
	"maps"
	"slices"
	"strings"

	"causeway/lb"
)

// This file finds the objects that 0.4.0 accepts, but treats differently. Where the
// effect depends on tokens or servers, which the check cannot see, it is not fatal.

const behaviorSince = "0.5.0"

var (
	remoteAnnouncements = Loss{
		Feature: "MetalLB addresses with remote backends",
		Effect:  "MetalLB would withdraw an address while its Service has no ready pod in this cluster",
		Fix:     "run pods of these Services here, and pass --force",
	}
	dottedClaims = Loss{
		Feature: "nested JWT claims",
		Effect: "if a key on the path has a dot, as in kubernetes.io.namespace, the claim would not be found: " +
			"requests get 403, or lack its header",
		Fix: "use another claim, such as sub, or pass --force if no key has a dot",
	}
	userLimits = Loss{
		Feature: "rate limits per user",
		Effect:  "they would count the header before authentication sets it, so a client could choose its counter",
		Fix:     "count by Client, or pass --force if no authentication on these routes sets the header",
	}
	authRedirects = Loss{
		Feature: "forwardAuth without signInURL", Effect: "clients would get 500 instead of the server's redirects",
		Fix: "set signInURL and have the server respond with 401, or pass --force if it never redirects",
	}
	methodPreflights = Loss{
		Feature: "CORS on a rule that matches a method", Effect: "preflights would miss the rule, so browsers would fail",
		Fix: "add a match for OPTIONS to the rule",
	}
	importControls = Loss{
		Feature: "access controls on imported ports", Fatal: true,
		Effect: "a Service target would no longer protect the ports that only its ServiceImport has",
		Fix:    "add the ServiceImport to the policy's targetRefs",
	}
)

// rejectingKinds fail closed if they have a boundary, which 0.4.0 ignores.
var rejectingKinds = []string{"Ingress", "Gateway", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute"}

var behaviorKinds = slices.Concat(rejectingKinds, envoyKinds,
	[]string{"Service", "ServiceImport", "EndpointSlice", "RoutePolicy"})

// accessControls are fields of a RoutePolicy's spec.
var accessControls = strings.Fields(
	"sourceRanges rateLimits connectionLimit clientCertificate basicAuth jwt forwardAuth externalAuth directResponse")

// behavior checks objects in any order, and keeps what policies depend on for finish.
type behavior struct {
	lost     *Losses
	policies []Object
	// ports has the port names of Services and ServiceImports, by [Object.String].
	ports         map[string][]string
	authenticated authHeaders
}

func (b *behavior) check(kind string, o Object) {
	if _, set := o.annotations()[lb.AnnotationOnlyClusters]; set && slices.Contains(rejectingKinds, kind) {
		b.lost.Add(newControls, o.String()+" ("+lb.AnnotationOnlyClusters+")")
	}
	b.authenticated.add(kind, o)
	switch kind {
	case "Service", "ServiceImport":
		for _, port := range o.objects("spec.ports") {
			b.ports[o.String()] = append(b.ports[o.String()], port.text("name"))
		}
	case "EndpointSlice":
		if o.text("ports.name") == "causeway-remote" { // the placeholder for MetalLB
			b.lost.Add(remoteAnnouncements, o.sibling("Service", o.text("metadata.ownerReferences.name")))
		}
	case "HTTPRoute":
		if slices.ContainsFunc(o.objects("spec.rules"), missesPreflights) {
			b.lost.Add(methodPreflights, o.String())
		}
	case "RoutePolicy":
		b.policies = append(b.policies, o)
	}
}

func missesPreflights(rule Object) bool {
	methods := rule.texts("matches.method")
	return len(rule.at("filters.cors")) > 0 && len(methods) > 0 && !slices.Contains(methods, "OPTIONS")
}

func (b *behavior) finish() {
	for _, p := range b.policies {
		add := func(loss Loss, detail string) { b.lost.Add(loss, p.String()+" ("+detail+")") }
		for _, claim := range claimsOf(p) {
			if strings.Count(claim, ".") > 1 { // One dot is either in a key or between two.
				add(dottedClaims, claim)
			}
		}
		for _, header := range p.texts("spec.rateLimits.header") {
			if b.authenticated.has(header) {
				add(userLimits, header)
			}
		}
		if len(p.at("spec.forwardAuth")) > 0 && p.text("spec.forwardAuth.signInURL") == "" {
			b.lost.Add(authRedirects, p.String())
		}
		for _, target := range p.objects("spec.targetRefs") {
			if b.opensImport(p, target) {
				add(importControls, "ServiceImport "+target.text("name"))
			}
		}
	}
}

func claimsOf(policy Object) []string {
	claims := policy.texts("spec.jwt.providers.claimToHeaders.claim")
	for _, required := range policy.objects("spec.jwt.providers.requireClaims") {
		claims = slices.AppendSeq(claims, maps.Keys(required))
	}
	slices.Sort(claims)
	return slices.Compact(claims)
}

// opensImport reports whether only a Service target protects a port of the
// ServiceImport, although the Service lacks that port or does not exist.
func (b *behavior) opensImport(policy, target Object) bool {
	if !slices.ContainsFunc(accessControls, func(field string) bool { return len(policy.at("spec."+field)) > 0 }) {
		return false
	}
	name := target.text("name")
	return slices.ContainsFunc(b.ports[policy.sibling("ServiceImport", name)], func(port string) bool {
		covers := func(ref Object, kind string) bool {
			section := ref.text("sectionName")
			return ref.text("kind") == kind && ref.text("name") == name && (section == "" || section == port)
		}
		return covers(target, "Service") && !slices.Contains(b.ports[policy.sibling("Service", name)], port) &&
			!slices.ContainsFunc(policy.objects("spec.targetRefs"), func(ref Object) bool { return covers(ref, "ServiceImport") })
	})
}
