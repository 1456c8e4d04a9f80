package rollback

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"

	"causeway/internal/annotations"
	"causeway/internal/kinds"
	"causeway/internal/version"
)

var (
	newControls = Loss{
		Feature: "new access controls", Fatal: true, Effect: "nothing would enforce them",
		Fix: "restrict access in another way, then remove them",
	}
	newSettings = Loss{
		Feature: "new kinds, fields and annotations", Effect: "they would be ignored or rejected", Fix: "remove them",
	}
	importOfAll = Loss{
		Feature: `Peerings that import "*"`, Effect: "they would import nothing",
		Fix: "list the namespaces instead",
	}
	anyAudience = Loss{
		Feature: `RoutePolicies with the audience "*"`, Effect: "they would reject every token",
		Fix: "list the audiences instead",
	}
	serviceAnnotations = Loss{
		Feature: "new Service annotations", Effect: "agents may reject all of the Service's annotations",
		Fix: "remove them",
	}
)

// A Checker finds the objects that use a kind, field or annotation that the
// previous version lacks.
type Checker struct {
	Losses *Losses
	// Chained and Gateway are the installation's options. With Cilium, that enforces
	// its own kinds, before and after a rollback.
	Chained, Gateway, Cilium bool
	// List calls each for every object of a kind, so that it can hold one page at a time.
	List func(k kinds.Kind, each func(Object)) error
}

// Run lists only the kinds that have something new.
func (c Checker) Run() error {
	for _, k := range kinds.All.Where(c.affects) {
		if err := c.EachServed(k, func(o Object) { c.check(k, o) }); err != nil {
			return err
		}
	}
	return nil
}

// EachServed is like List, but skips other controllers' Ingresses and routes.
func (c Checker) EachServed(k kinds.Kind, each func(Object)) error {
	served, err := c.served(k)
	if err != nil {
		return err
	}

	return c.List(k, func(o Object) {
		if served(o) {
			each(o)
		}
	})
}

// isNew takes a table's Since, which is empty if the previous version has the row.
func isNew(since string) bool { return version.After(since, version.Previous) }

var allAnnotations = sync.OnceValue(annotations.All)

func (c Checker) affects(k kinds.Kind) bool {
	onlyGateway := k.Group != "" && k.Users&^kinds.File == kinds.Gateway
	if (onlyGateway && !c.Gateway) || (c.Cilium && k.Group == "cilium.io") {
		return false
	}
	return isNew(k.Since) || k.Name == "Peering" ||
		slices.ContainsFunc(k.Added, func(f kinds.Field) bool { return isNew(f.Since) }) ||
		slices.ContainsFunc(allAnnotations(), func(a annotations.Annotation) bool {
			return slices.Contains(a.On, k.Name) &&
				slices.ContainsFunc(append(slices.Collect(maps.Values(a.Added)), a.Since), isNew)
		})
}

// served returns a filter that drops other controllers' Ingresses and routes.
func (c Checker) served(k kinds.Kind) (func(Object) bool, error) {
	if k.Name != "Ingress" {
		return func(o Object) bool {
			controllers := o.texts("status.parents.controllerName")
			return len(controllers) == 0 || slices.Contains(controllers, "causeway.io/gateway-controller")
		}, nil
	}
	classes := map[string]bool{"causeway": true, "cilium": true} // "" is the default one.
	err := c.List(kinds.Named("IngressClass"), func(o Object) {
		controller := o.text("spec.controller")
		ours := controller == "causeway.io/ingress-controller" || (!c.Chained && controller == "cilium.io/ingress-controller")
		classes[o.text("metadata.name")] = ours
		if ours && strings.EqualFold(o.annotations()["ingressclass.kubernetes.io/is-default-class"], "true") {
			classes[""] = true
		}
	})
	return func(o Object) bool {
		return classes[cmp.Or(o.annotations()["kubernetes.io/ingress.class"], o.text("spec.ingressClassName"))]
	}, err
}

func (c Checker) check(k kinds.Kind, o Object) {
	add := func(loss Loss, restricts bool, detail string) {
		if restricts {
			loss = newControls
		}
		c.Losses.Add(loss, o.String()+detail)
	}
	if isNew(k.Since) && k.Custom() {
		add(newSettings, k.Restricts, "")
	}
	for _, f := range k.Added {
		if isNew(f.Since) && len(o.at(f.Path)) > 0 {
			add(newSettings, f.Restricts, " ("+f.Path+")")
		}
	}
	for _, path := range []string{"spec.import", "spec.acceptIntroductions.import"} {
		if k.Name == "Peering" && slices.Contains(o.texts(path), "*") {
			add(importOfAll, false, " ("+path+")")
		}
	}
	if k.Name == "RoutePolicy" && slices.Contains(o.texts("spec.jwt.providers.audiences"), "*") {
		add(anyAudience, false, "")
	}
	loss := newSettings
	given := o.annotations()
	if k.Name == "Service" || k.Name == "ServiceExport" {
		loss = serviceAnnotations
	}
	for _, key := range slices.Sorted(maps.Keys(given)) {
		if a, known := annotations.Lookup(key); known && slices.Contains(a.On, k.Name) && isNew(a.SinceFor(given[key])) {
			add(loss, a.Restricts, " ("+key+")")
		}
	}
}
