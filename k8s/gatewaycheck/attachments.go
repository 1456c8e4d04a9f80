package gatewaycheck

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"causeway/internal/kinds"
	"causeway/k8s/manifestfile"
	"causeway/k8s/objects"
	"causeway/lb/routing"
)

// This file names the settings that other controllers attach to Gateways and routes.

// An attachment is another controller's object with targets, such as a SecurityPolicy.
type attachment struct {
	id      routing.ID
	group   string
	source  string
	targets []routing.ID
	// restricts is unset only if the object is known not to restrict access.
	restricts bool
}

type targetRef struct{ Group, Kind, Name, Namespace string }

var (
	// tuningKind matches the kinds that mostly tune a proxy.
	tuningKind = regexp.MustCompile(`Traffic|Telemetry|Observability|HealthCheck|Settings|LBPolicy|Option$|^XBackend|Session`)
	// restriction matches the names of access controls, in fields and annotations.
	restriction = regexp.MustCompile(`(?i)auth[nz]?\b|auth(entic|oriz)|allow-?list|white-?list|deny|block|rate-?limit|connectionLimit|` +
		`jwt|oidc|\biap\b|waf|security|clientValidation|plugins|middlewares|source-?range`)
)

// addAttachment ignores the objects that are none. namespace is the default.
func (c *check) addAttachment(it manifestfile.Item, namespace string) {
	group, _, _ := strings.Cut(it.APIVersion, "/")
	isOwn := func(k kinds.Kind) bool { return k.Name == it.Kind && k.Group == group }
	if !strings.Contains(group, ".") || slices.ContainsFunc(kinds.All, isOwn) {
		return
	}

	var o struct {
		Metadata struct{ Namespace, Name string }
		Spec     struct {
			TargetRef                   targetRef
			TargetRefs, TargetSelectors []targetRef
		}
	}
	var whole struct{ Spec json.RawMessage }
	_ = json.Unmarshal(it.JSON, &o) // Another API's fields may have other types.
	_ = json.Unmarshal(it.JSON, &whole)

	a := attachment{
		id:    routing.ID{Kind: it.Kind, Namespace: cmp.Or(o.Metadata.Namespace, namespace), Name: o.Metadata.Name},
		group: group, source: it.Source, restricts: !tuningKind.MatchString(it.Kind) || restriction.Match(whole.Spec),
	}
	for _, ref := range slices.Concat(o.Spec.TargetRefs, o.Spec.TargetSelectors, []targetRef{o.Spec.TargetRef}) {
		if slices.Contains(gatewayKinds, ref.Kind) || ref.Kind == kindClass {
			a.targets = append(a.targets, routing.ID{Kind: ref.Kind, Namespace: cmp.Or(ref.Namespace, a.id.Namespace), Name: ref.Name})
		} else if ref.Kind == routing.KindService {
			a.targets = append(a.targets, routing.ID{Kind: ref.Kind, Namespace: a.id.Namespace, Name: ref.Name})
		}
	}

	if a.targets != nil {
		c.attachments = append(c.attachments, a)
	}
}

func (a attachment) finding(message string) Finding {
	if a.restricts {
		return Finding{Verdict: Exposed, Message: message + ", and may restrict access: replace it with a RoutePolicy"}
	}
	return Finding{Verdict: Differs, Message: message + ": replace what you need of it with a RoutePolicy"}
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
			aliases = append(aliases, routing.ID{Kind: routing.KindService, Namespace: backend.Service.Namespace, Name: backend.Service.Name})
		}
		for _, alias := range aliases {
			targets[alias] = append(targets[alias], id)
		}
	}

	byTarget = map[routing.ID][]Finding{}
	for _, a := range c.attachments {
		onTarget := a.finding(fmt.Sprintf("%s of %s attaches to it, would have no effect", a.id, a.group))

		for _, ref := range a.targets {
			for _, id := range targets[ref] {
				if !slices.Contains(byTarget[id], onTarget) {
					byTarget[id] = append(byTarget[id], onTarget)
				}
			}

			isListed := len(rows) > 0 && rows[len(rows)-1].ID == a.id
			if targets[ref] == nil && ref.Kind != routing.KindService && c.reports(a.id.Namespace) && !isListed {
				f := a.finding(fmt.Sprintf("it is a kind of %s that attaches to a %s, would have no effect", a.group, ref.Kind))
				rows = append(rows, Object{ID: a.id, Source: a.source, Findings: []Finding{f}})
			}
		}
	}
	return byTarget, rows
}

// foreignAnnotations reports those that seem to be another controller's access controls.
func foreignAnnotations(o objects.Object) (findings []Finding) {
	for _, key := range slices.Sorted(maps.Keys(o.GetAnnotations())) {
		prefix, name, _ := strings.Cut(key, "/")
		isOurs := prefix == "causeway.io" || strings.HasSuffix(prefix, "kubernetes.io")
		if !isOurs && restriction.MatchString(name) {
			findings = append(findings, Finding{Verdict: Exposed, Message: fmt.Sprintf(
				"the annotation %s would have no effect, and may restrict access: replace it with a RoutePolicy", key)})
		}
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
