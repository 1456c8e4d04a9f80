package gatewaycheck

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"causeway/internal/kinds"
	"causeway/k8s/internal/foreign"
	"causeway/k8s/manifestfile"
	"causeway/k8s/objects"
	"causeway/lb/routing"
)

// This file names the settings that other controllers attach to Gateways and routes.

// addAttachment ignores the objects that target nothing. namespace is the default.
func (c *check) addAttachment(it manifestfile.Item, namespace string) {
	if a, ok := foreign.Recognize(it, namespace); ok && a.Targets != nil {
		c.attachments = append(c.attachments, a)
	}
}

func attachmentFinding(a foreign.Object, message string) Finding {
	if a.Restricts {
		return Finding{Verdict: Exposed, Message: message + ", would have no effect, and may restrict access: replace it with a RoutePolicy"}
	}
	return Finding{Verdict: Differs, Message: message + ", and would have no effect: replace what you need of it with a RoutePolicy"}
}

// attachmentFindings returns the findings of the attachments' targets, and a row for each
// attachment that has no target among the objects.
func (c *check) attachmentFindings(out outcome) (byTarget map[routing.ID][]Finding, rows []Object) {
	// A selector has no name, and may match any object of its kind. A Service stands for its routes.
	targets := map[routing.ID][]routing.ID{}
	for _, id := range slices.SortedFunc(maps.Keys(c.objects), compareIDs) {
		if !slices.Contains(gatewayKinds, id.Kind) {
			continue
		}

		aliases := []routing.ID{id, {Kind: id.Kind, Namespace: id.Namespace}}
		for _, backend := range backendsOf(out.routes[id]) {
			aliases = append(aliases, serviceID(backend))
		}
		for _, imported := range importsOf(c.objects[id]) {
			aliases = append(aliases, routing.ID{Kind: routing.KindService, Namespace: id.Namespace, Name: imported})
		}
		for _, alias := range aliases {
			targets[alias] = append(targets[alias], id)
		}
	}

	byTarget = map[routing.ID][]Finding{}
	for _, a := range c.attachments {
		onTarget := attachmentFinding(a, fmt.Sprintf("%s of %s attaches to it", a.ID, a.Group))

		for _, ref := range a.Targets {
			if ref.Kind == kindServiceImport {
				ref.Kind = routing.KindService
			}
			for _, id := range targets[ref] {
				if !slices.Contains(byTarget[id], onTarget) {
					byTarget[id] = append(byTarget[id], onTarget)
				}
			}

			isListed := len(rows) > 0 && rows[len(rows)-1].ID == a.ID
			if targets[ref] == nil && ref.Kind != routing.KindService && c.reports(a.ID.Namespace) && !isListed {
				f := attachmentFinding(a, fmt.Sprintf("it is a kind of %s that attaches to a %s", a.Group, ref.Kind))
				rows = append(rows, Object{ID: a.ID, Source: a.Source, Findings: []Finding{f}})
			}
		}
	}
	return byTarget, rows
}

func serviceID(backend routing.ServicePort) routing.ID {
	return routing.ID{Kind: routing.KindService, Namespace: backend.Service.Namespace, Name: backend.Service.Name}
}

// importsOf returns the names of a route's ServiceImports. Its row has only their derived Services.
func importsOf(o objects.Object) (names []string) {
	var route struct {
		Spec struct {
			Rules []struct{ BackendRefs []struct{ Kind, Name string } }
		}
	}
	text, _ := json.Marshal(o)       // It was decoded from JSON.
	_ = json.Unmarshal(text, &route) // Other kinds have no rules.

	for _, rule := range route.Spec.Rules {
		for _, ref := range rule.BackendRefs {
			if ref.Kind == kindServiceImport {
				names = append(names, ref.Name)
			}
		}
	}
	return names
}

// privateAnnotation matches those that keep a load balancer from the public.
var privateAnnotation = regexp.MustCompile(`internal$|load-balancer-(type|scheme|internal)|service-type|source-ranges`)

// foreignAnnotations reports those that seem to be another controller's access controls.
func foreignAnnotations(o objects.Object) (findings []Finding) {
	id := objects.IDOf(o)

	for _, key := range slices.Sorted(maps.Keys(o.GetAnnotations())) {
		prefix, name, _ := strings.Cut(key, "/")
		remedy := "replace it with a RoutePolicy"

		switch {
		case prefix == "causeway.io" || prefix == "service.cilium.io":
			continue
		case id.Kind == routing.KindGateway && privateAnnotation.MatchString(name):
			remedy = "put the load balancer's annotations in spec.infrastructure.annotations"
		case strings.HasSuffix(prefix, "kubernetes.io") || !foreign.NamesRestriction(name):
			continue
		}

		findings = append(findings, Finding{Verdict: Exposed, Message: fmt.Sprintf(
			"the annotation %s of %s would have no effect, and may restrict access: %s", key, id, remedy)})
	}
	return findings
}

var definitions = kinds.Kind{
	Name: "CustomResourceDefinition", Resource: "customresourcedefinitions", Group: "apiextensions.k8s.io",
	Versions: []string{"v1"}, ClusterScoped: true,
}

// findAttachments reads the cluster's other kinds of policies. Gateway API recommends that their
// names end in "Policy".
func (c *check) findAttachments(ctx context.Context, r Reader) error {
	find := func(q objects.Query) ([]manifestfile.Item, error) {
		found, err := r.Find(ctx, q)
		if errors.Is(err, objects.ErrForbidden) {
			c.note("You may not list %s, so the check can miss another controller's policy for a route", q.Kind.Resource)
			return nil, nil
		}
		return found, err
	}

	crds, err := find(objects.Query{Kind: definitions, MetadataOnly: true})
	for _, crd := range crds {
		name, isPolicy := policyDefinition(crd)
		if !isPolicy {
			continue
		}

		whole, err := find(objects.Query{Kind: definitions, Name: name})
		if err != nil {
			return err
		}
		for _, definition := range whole {
			found, err := find(objects.Query{Kind: kindOfDefinition(definition)})
			if err != nil {
				return err
			}
			for _, it := range found {
				c.addAttachment(it, "")
			}
		}
	}
	return err
}

// policyDefinition returns a CRD's name, and whether it may define an attachment.
func policyDefinition(crd manifestfile.Item) (name string, isPolicy bool) {
	var o struct {
		Metadata struct {
			Name   string
			Labels map[string]string
		}
	}
	_ = json.Unmarshal(crd.JSON, &o) // An API server has encoded it.

	name = o.Metadata.Name
	_, labeled := o.Metadata.Labels["gateway.networking.k8s.io/policy"]
	named := strings.Contains(name, "policies.") || strings.Contains(name, "authentications.")
	return name, (labeled || named) && !slices.Contains(kinds.All.CRDNames(), name)
}

func kindOfDefinition(crd manifestfile.Item) kinds.Kind {
	var o struct {
		Spec struct {
			Group    string
			Names    struct{ Kind, Plural string }
			Versions []struct{ Name string }
		}
	}
	_ = json.Unmarshal(crd.JSON, &o) // An API server has encoded it.

	k := kinds.Kind{Name: o.Spec.Names.Kind, Resource: o.Spec.Names.Plural, Group: o.Spec.Group}
	for _, version := range o.Spec.Versions {
		k.Versions = append(k.Versions, version.Name)
	}
	return k
}
