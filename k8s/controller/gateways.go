package controller

import (
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/controller/pool"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// gateways is the task for Gateway API, Ingress and the access controls of Services. It also deletes
// the generated Services of a gateway that has been disabled.
type gateways struct {
	translator *gateway.Translator
	// beforeFlush, if not nil, completes the translator's objects.
	beforeFlush func()
	// namesChanged is set if the last update changed the global DNS names.
	namesChanged bool
}

func newGateways(cfg gateway.Config, p pool.Pool, bundle string) *gateways {
	cfg.BundleVersion = bundle
	cfg.HasNodes = true
	if !p.Empty() {
		cfg.InPool = p.Contains
	}
	return &gateways{translator: gateway.New(cfg)}
}

func (g *gateways) update(changed map[routing.ID]objects.Object) ([]routing.Change, func(*objects.Writer)) {
	for id, o := range changed {
		switch {
		case id.Kind == kindPod, id.Kind == objects.KindEndpointSlice, id.Kind == objects.KindServiceExport:
		case o == nil:
			g.translator.Delete(id)
		default:
			g.translator.Put(o)
		}
	}
	if g.beforeFlush != nil {
		g.beforeFlush()
	}

	changes := g.translator.Flush(time.Now())
	g.namesChanged = changes.NamesChanged
	return changes.Rows, func(w *objects.Writer) {
		for _, id := range changes.ServicesGone {
			w.DeleteService(id)
		}
		for _, s := range changes.Services {
			w.ApplyService(s)
		}
		for _, o := range changes.Statuses {
			w.Status(o)
		}
		for _, e := range changes.Events {
			w.Warn(e.Object, e.Reason, e.Message)
		}
	}
}

// generated reports whether a Service is the load balancer of a Gateway or of
// Ingresses.
func generated(s *corev1.Service) bool {
	return s.Labels[gateway.LabelServiceProxy] == gateway.ServiceProxyName
}
