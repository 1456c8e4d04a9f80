// Package metallb translates Cilium's address pools, L2 announcements and BGP
// configuration to the resources of MetalLB 0.16, and names what has no equivalent.
// It does no I/O.
package metallb

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	strictjson "sigs.k8s.io/json"

	"causeway/internal/yamlfile"
	"causeway/k8s/precheck"
	"causeway/lb/routing"
)

// Namespace is MetalLB's default.
const Namespace = "metallb-system"

// Cilium's kinds.
const (
	KindPool          = "CiliumLoadBalancerIPPool"
	KindL2            = "CiliumL2AnnouncementPolicy"
	KindCluster       = "CiliumBGPClusterConfig"
	KindPeer          = "CiliumBGPPeerConfig"
	KindAdvertisement = "CiliumBGPAdvertisement"
	KindOverride      = "CiliumBGPNodeConfigOverride"
	KindLegacy        = "CiliumBGPPeeringPolicy"
)

// Object is one of Cilium's.
type Object struct {
	routing.ID
	Labels map[string]string
	Spec   json.RawMessage
}

// Finding is something that changes. One without a verdict is malformed input.
type Finding struct {
	Object  routing.ID
	Verdict precheck.Verdict
	Message string
}

// Result is a translation.
type Result struct {
	// Resources are MetalLB's, and Patches the metadata that Services need for them.
	Resources, Patches []fields
	// AddressPool replaces the Resources if Causeway's own pool does the same.
	AddressPool []string
	Findings    []Finding
}

type (
	fields   = map[string]any
	selector = metav1.LabelSelector
)

type translation struct {
	Result
	objects  []Object
	services []corev1.Service
	ranges   []addressRange
	// needsMetalLB is set once something exceeds Causeway's own pool.
	needsMetalLB, announced bool
	// labelKeys has those of Cilium's implicit Service labels that selectors use.
	labelKeys map[string]bool
}

// Translate takes the objects that are in effect, and the cluster's Services. One with
// the kind Gateway or Ingress stands for the Service that is generated for that object.
func Translate(objects []Object, services []corev1.Service) Result {
	t := &translation{objects: objects, services: services, labelKeys: map[string]bool{}}
	pools := decodeAll[poolSpec](t, KindPool)
	for _, p := range pools {
		t.addPool(p)
	}
	for _, p := range decodeAll[l2Spec](t, KindL2) {
		t.addL2(p)
	}
	t.addBGP()
	own := len(pools) == 1 && t.announced && !t.needsMetalLB && !slices.ContainsFunc(services, sharesAddress)
	if len(pools) == 0 && len(t.Resources) > 0 {
		t.report(objects[0].ID, precheck.Differs, "The input has no %s, and MetalLB announces only addresses from "+
			"its own pools: add an IPAddressPool", KindPool)
	}
	for _, s := range services {
		t.patchService(s, own)
	}
	if own {
		t.Resources = nil
		for _, r := range t.ranges {
			t.AddressPool = append(t.AddressPool, r.String())
		}
	}
	return t.Result
}

func (t *translation) report(id routing.ID, v precheck.Verdict, format string, args ...any) {
	t.Findings = append(t.Findings, Finding{id, v, fmt.Sprintf(format, args...)})
}

// emit adds a resource without its empty fields.
func (t *translation) emit(version, kind, name string, spec fields) {
	t.Resources = append(t.Resources, fields{
		"apiVersion": "metallb.io/" + version, "kind": kind,
		"metadata": fields{"name": name, "namespace": Namespace}, "spec": withoutEmpty(spec),
	})
}

func withoutEmpty(f fields) fields {
	maps.DeleteFunc(f, func(_ string, value any) bool {
		v := reflect.ValueOf(value)
		return v.IsZero() || ((v.Kind() == reflect.Map || v.Kind() == reflect.Slice) && v.Len() == 0)
	})
	return f
}

type decoded[T any] struct {
	Object
	spec T
}

// decodeAll is strict, because a lost selector would select everything.
func decodeAll[T any](t *translation, kind string) (all []decoded[T]) {
	for _, o := range t.objects {
		if o.Kind != kind {
			continue
		}
		d := decoded[T]{Object: o}
		unknown, err := strictjson.UnmarshalStrict(o.Spec, &d.spec, strictjson.DisallowUnknownFields)
		if len(unknown) > 0 {
			err = unknown[0]
		}
		if err != nil && o.Spec != nil {
			t.report(o.ID, "", "spec: %s", yamlfile.Describe(err))
		} else {
			all = append(all, d)
		}
	}
	return all
}

func isEmpty(s *selector) bool { return s == nil || len(s.MatchLabels)+len(s.MatchExpressions) == 0 }

// selectors returns MetalLB's form, in which an empty list selects all.
func (t *translation) selectors(of routing.ID, s *selector) []*selector {
	if isEmpty(s) {
		return nil
	}
	if _, err := metav1.LabelSelectorAsSelector(s); err != nil {
		t.report(of, "", "invalid selector: %v", err)
	}
	t.needsMetalLB = true
	return []*selector{s}
}

// selects is false for nil.
func selects(s *selector, set map[string]string) bool {
	parsed, err := metav1.LabelSelectorAsSelector(s)
	return err == nil && parsed.Matches(labels.Set(set))
}
