package inspection

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"

	"causeway/identity"
	"causeway/policy"
	"causeway/policy/inspection"
)

const (
	// bundleRepairInterval is how often all bundles are written again, in case
	// one was changed or the root was replaced.
	bundleRepairInterval = time.Minute
	bundleRetry          = 2 * time.Second
)

// publishBundles writes the root's certificate to the namespaces that need it.
// All replicas write the same. ConfigMaps are never deleted, since pods that
// mount one could not start again.
func (in *Inspection) publishBundles(ctx context.Context) {
	repair := time.NewTicker(bundleRepairInterval)
	defer repair.Stop()
	written := map[string]bool{}
	logged := ""
	for {
		var retry <-chan time.Time
		if policies, err := in.watched.policies(); err != nil {
			retry = time.After(bundleRetry)
		} else if err := in.writeBundles(ctx, bundleNamespaces(in.cfg.Cluster, policies, in.watched.namespaces()),
			written); err != nil {
			retry = time.After(bundleRetry)
			if err.Error() != logged && ctx.Err() == nil {
				logged = err.Error()
				in.cfg.Log.Warn("failed to publish the bundle for TLS inspection; will retry", "error", err)
			}
		}
		select {
		case <-in.watched.changed:
		case <-retry:
		case <-repair.C:
			clear(written)
		case <-ctx.Done():
			return
		}
	}
}

func (in *Inspection) writeBundles(ctx context.Context, namespaces []string, written map[string]bool) (failed error) {
	for name := range written {
		if _, ok := slices.BinarySearch(namespaces, name); !ok {
			delete(written, name)
		}
	}
	if len(namespaces) == len(written) {
		return nil
	}
	root, err := inspectionObjects{in}.Root(ctx)
	if err != nil {
		return err
	}
	for _, name := range namespaces {
		if written[name] {
			continue
		}
		if err := in.applyBundle(ctx, name, root.Bundle()); err != nil &&
			!apierrors.HasStatusCause(err, corev1.NamespaceTerminatingCause) {
			failed = errors.Join(failed, fmt.Errorf("namespace %s: %w", name, err))
			continue
		}
		written[name] = true
	}
	return failed
}

func (in *Inspection) applyBundle(ctx context.Context, namespace, bundle string) error {
	body, err := json.Marshal(corev1.ConfigMap{
		APIVersion: "v1", Kind: "ConfigMap",
		Namespace: namespace, Name: inspection.BundleName,
		Labels: map[string]string{"causeway.io/bundle": "tls-inspection"},
		Data:   map[string]string{"ca.crt": bundle},
	})
	if err != nil {
		return err
	}
	return in.core.Patch(types.ApplyPatchType).Namespace(namespace).Resource("configmaps").Name(inspection.BundleName).
		Param("fieldManager", "causeway-controller").Param("force", "true").Timeout(inspectionRequestTimeout).
		Body(body).Do(ctx).Error()
}

// bundleNamespaces returns the sorted namespaces in which a rule with issued
// certificates can select pods. It cannot go by the pods, which need the bundle
// to start.
func bundleNamespaces(
	cluster string, policies []*policy.Policy, namespaces map[string]inspectionObject,
) (all []string) {
	for _, p := range policies {
		for _, spec := range p.Specs {
			if len(inspection.Domains(slices.Collect(spec.Inspections()))) == 0 {
				continue
			}
			subject := slices.DeleteFunc(slices.Clone(spec.Subject), func(r policy.Requirement) bool {
				return r.Key != identity.NamespaceLabel && r.Key != policy.ClusterLabel &&
					!strings.HasPrefix(r.Key, policy.NamespaceLabels)
			})
			for name, o := range namespaces {
				pod := policy.End{
					Cluster: cluster, Labels: map[string]string{identity.NamespaceLabel: name}, Namespace: o.labels,
				}
				if subject.Matches(pod.Label) {
					all = append(all, name)
				}
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}
