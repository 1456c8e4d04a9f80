package skew06

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/internal/kinds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/rollback"
	"causeway/lb"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// This file finds the mistakes that 0.6.0 skips, and that close something in this version.

func pathClosure(i *networkingv1.Ingress) []string {
	path := gateway.InvalidPath(i)
	if path == "" {
		return nil
	}
	return []string{fmt.Sprintf("Ingress %s/%s will respond with 503 to the requests that its invalid path %.100q may mean; "+
		"fix or remove the path", i.Namespace, i.Name, path)}
}

// rejectedEnvoyClosures names the Envoy configurations that 0.6.0 has rejected without closing
// their Services. restricted has the ports that this version restricts.
func (fd Finder) rejectedEnvoyClosures(ctx context.Context, restricted []gateway.Restriction) (lines []string, err error) {
	restricts := map[routing.ID]bool{}
	for _, r := range restricted {
		for _, by := range r.By {
			restricts[by] = true
		}
	}
	if len(restricts) == 0 {
		return nil, nil
	}

	for _, kind := range []string{routing.KindEnvoyConfig, routing.KindClusterwideEnvoyConfig} {
		err = errors.Join(err, kube.Scan(ctx, fd.api, kinds.Named(kind), func(object rollback.Object) {
			var config struct {
				Metadata struct{ Namespace, Name string }
				Status   struct{ Conditions []metav1.Condition }
			}
			text, _ := json.Marshal(object) // It was decoded from JSON.
			_ = json.Unmarshal(text, &config)

			id := routing.ID{Kind: kind, Namespace: config.Metadata.Namespace, Name: config.Metadata.Name}
			accepted := meta.FindStatusCondition(config.Status.Conditions, "Accepted")
			if restricts[id] && accepted != nil && accepted.Reason == "Rejected" {
				lines = append(lines, fmt.Sprintf("%s will close its Services; fix what its condition Accepted names", id))
			}
		}))
	}
	return lines, err
}

// primaryClosures names the Services whose strict order misspells a cluster of the mesh.
func (fd Finder) primaryClosures(ctx context.Context, mesh MeshState) (lines []string, err error) {
	if mesh.Status == nil {
		return nil, nil
	}

	var peers []lb.Service
	for _, p := range mesh.Peers {
		if p.State != "left" {
			peers = append(peers, lb.Service{Cluster: p.Name, Global: true})
		}
	}

	err = kube.Scan(ctx, fd.api, kinds.Named("Service"), func(object rollback.Object) {
		service := unstructured.Unstructured{Object: object}
		annotations, _ := lb.NormalizeAnnotations(service.GetAnnotations())
		own := lb.Service{Cluster: mesh.Status.Cluster, Global: true, Annotations: annotations}

		view := lb.ServiceView{Self: own.Cluster, Declared: append(slices.Clip(peers), own)}
		if err := view.CheckPrimary(func(string) bool { return false }); err != nil {
			lines = append(lines, fmt.Sprintf("Service %s/%s will have no backends, because %v",
				service.GetNamespace(), service.GetName(), err))
		}
	})
	return lines, err
}
