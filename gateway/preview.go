package gateway

import (
	"slices"

	"causeway/gateway/internal/ingress"
	"causeway/internal/routing"
)

// This file is for callers that translate objects only to report the outcome.

// Missing returns the Services, ServiceImports, Secrets and ConfigMaps that each
// object referred to at the last Flush, and that do not exist.
func (t *Translator) Missing() map[routing.ID][]routing.ID {
	all := map[routing.ID][]routing.ID{}
	for _, task := range t.tasks {
		for _, c := range task.reads {
			_, isView := c.key.of.(viewer)
			referred := c.key.of == any(services) || c.key.of == any(serviceImports)
			if kind := c.key.id.Kind; kind == routing.KindSecret || kind == "ConfigMap" {
				referred = isView || c.key.of == nil
			}
			if referred && t.objects[c.key.id] == nil {
				all[task.id] = append(all[task.id], c.key.id)
			}
		}
	}
	for id, missing := range all {
		slices.SortFunc(missing, compareIDs)
		all[id] = slices.Compact(missing)
	}
	return all
}

// FailsRequests reports whether an Ingress's Event means that some of its requests
// do not reach their backend.
func (e Event) FailsRequests() bool {
	failing := []string{ingress.ReasonClosed, ingress.ReasonRule, ingress.ReasonBackend, reasonNotServed, reasonClosed}
	return slices.Contains(failing, e.Reason)
}
