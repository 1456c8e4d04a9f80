package skew06

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/utils/ptr"

	"causeway/internal/helmvalues"
	"causeway/internal/kinds"
	"causeway/k8s/install/internal/accesscontrols"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/rollback"
	"causeway/k8s/servicerow"
	"causeway/lb"
	"causeway/lb/gateway"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// This file finds the settings that 0.6.0 accepts without enforcing them.

var ignoredControls = rollback.Loss{
	Feature: "access controls without the gateway", Fatal: true, Effect: "nothing would enforce them",
	Fix: fmt.Sprintf("run clustermesh upgrade %s, or delete them", helmvalues.Setting("gateway", true)),
}

// controlsIgnoredBy06 returns the ports that only this version restricts.
func (fd Finder) controlsIgnoredBy06(ctx context.Context, o options.Options) ([]gateway.Restriction, error) {
	if o.Gateway.Enabled {
		return nil, nil
	}
	return accesscontrols.Find(ctx, fd.api, o, accesscontrols.ServiceKinds)
}

func (fd Finder) controlClosures(ctx context.Context, o options.Options) (lines []string, err error) {
	kinds := accesscontrols.ServiceKinds
	if o.Gateway.Enabled {
		kinds = slices.Concat(kinds, accesscontrols.RouteKinds)
	}
	all, err := accesscontrols.Find(ctx, fd.api, o, kinds)
	if len(all) > 0 && !o.Gateway.Enabled {
		lines = append(lines, fmt.Sprintf("these access controls will take effect without the gateway: %s; "+
			"delete those that you do not want", accesscontrols.Describe(all)))
	}

	rejected, rejectedErr := fd.rejectedEnvoyClosures(ctx, all)
	lines = append(lines, rejected...)

	guarded := slices.DeleteFunc(all, func(r gateway.Restriction) bool { return !r.GuardsPods })
	if len(guarded) > 0 {
		lines = append(lines, fmt.Sprintf("the pods of these ports will refuse the clients that have not authenticated, "+
			"also through other Services and routes: %s; after the upgrade, list their scrapers in directClients",
			accesscontrols.Describe(guarded)))
	}
	return lines, errors.Join(err, rejectedErr)
}

// audienceClosures names the RoutePolicies that have relied on 0.6.0's default, which was any audience.
func (fd Finder) audienceClosures(ctx context.Context) (lines []string, err error) {
	err = kube.Scan(ctx, fd.api, kinds.Named(routepolicy.Kind), func(object rollback.Object) {
		text, _ := json.Marshal(object["spec"]) // It was decoded from JSON.
		spec, _, _ := routepolicy.Parse(text)
		lacksAudiences := func(p routepolicy.JWTProvider) bool { return p.Audiences == nil }
		if spec.JWT == nil || !slices.ContainsFunc(spec.JWT.Providers, lacksAudiences) {
			return
		}

		policy := unstructured.Unstructured{Object: object}
		lines = append(lines, fmt.Sprintf("RoutePolicy %s/%s will close its targets; add audiences to its jwt providers",
			policy.GetNamespace(), policy.GetName()))
	})
	return lines, err
}

// settingClosures names the RoutePolicies of which 0.6.0 ignores a setting, if they have one that protects.
func (fd Finder) settingClosures(ctx context.Context) (lines []string, err error) {
	err = kube.Scan(ctx, fd.api, kinds.Named(routepolicy.Kind), func(object rollback.Object) {
		var p struct {
			Metadata struct{ Namespace, Name string }
			Spec     map[string]json.RawMessage
			Status   routepolicy.Status
		}
		text, _ := json.Marshal(object) // It was decoded from JSON.
		if json.Unmarshal(text, &p) != nil || !meta.IsStatusConditionTrue(p.Status.Conditions, "PartiallyInvalid") {
			return
		}

		for _, name := range slices.Sorted(maps.Keys(p.Spec)) {
			if routepolicy.Protects(name, p.Spec[name]) {
				lines = append(lines, fmt.Sprintf("RoutePolicy %s/%s will close its targets if %s is the setting that it ignores; "+
					"fix what its condition PartiallyInvalid names", p.Metadata.Namespace, p.Metadata.Name, name))
			}
		}
	})
	return lines, err
}

// annotationClosures names the Services with an annotation that 0.6.0 has ignored.
func (fd Finder) annotationClosures(ctx context.Context) (lines []string, err error) {
	err = kube.Scan(ctx, fd.api, kinds.Named("Service"), func(object rollback.Object) {
		service := unstructured.Unstructured{Object: object}
		name := service.GetNamespace() + "/" + service.GetName()
		given := service.GetAnnotations()

		for _, key := range servicerow.ExposureAnnotations {
			if _, has := given[key]; has {
				lines = append(lines, fmt.Sprintf("Service %s will lose the addresses that %s may exclude; "+
					"to keep them, remove it", name, key))
			}
		}

		for _, key := range slices.Sorted(maps.Keys(given)) {
			if servicerow.IsExposureMistake(key) && service.GetLabels()[gateway.LabelServiceProxy] == "" {
				lines = append(lines, fmt.Sprintf("Service %s will have only its cluster IP; fix or remove %s", name, key))
			}
		}

		normalized, _ := lb.NormalizeAnnotations(given)
		misplaced := lb.AmongLabels(service.GetLabels(), normalized)
		for _, r := range misplaced {
			lines = append(lines, fmt.Sprintf("Service %s may lose or stop sharing its backends, because %v", name, r.Err))
		}

		if _, decided := normalized[lb.AnnotationGlobal]; !decided && given[lb.AnnotationFailoverStrict] == "true" {
			lines = append(lines, fmt.Sprintf("Service %s will have no backends in a standby cluster, unless it has a "+
				`ServiceExport; add %s: "true"`, name, lb.AnnotationGlobal))
		}
		if valid, _ := lb.SalvageAnnotations(normalized); lb.OnlyClusters(valid) == lb.NoClusters {
			lines = append(lines, fmt.Sprintf("Service %s will have no backends; "+
				"fix the annotation that its Event %s names", name, servicerow.ReasonInvalidAnnotation))
		}
	})
	return lines, err
}

// sliceClosures names the EndpointSlices whose weight 0.6.0 has ignored.
func (fd Finder) sliceClosures(ctx context.Context) (lines []string, err error) {
	err = kube.Scan(ctx, fd.api, kinds.Named("EndpointSlice"), func(object rollback.Object) {
		slice := unstructured.Unstructured{Object: object}
		if lb.IsInMaintenance(slice.GetAnnotations()) {
			lines = append(lines, fmt.Sprintf("EndpointSlice %s/%s will get no new connections; to keep them, remove %s",
				slice.GetNamespace(), slice.GetName(), lb.AnnotationWeight))
		}
	})
	return lines, err
}

// ingressClosures names the Ingresses that will serve fewer requests.
func (fd Finder) ingressClosures(ctx context.Context, o options.Options) (lines []string, err error) {
	if !o.Gateway.Enabled {
		return nil, nil
	}

	services := map[lb.Name]map[string]string{}
	servicesErr := kube.Scan(ctx, fd.api, kinds.Named("Service"), func(object rollback.Object) {
		s := unstructured.Unstructured{Object: object}
		services[lb.Name{Namespace: s.GetNamespace(), Name: s.GetName()}] = s.GetAnnotations()
	})

	checker := rollback.Checker{
		Chained: o.Mode == options.ModeChained,
		List:    func(k kinds.Kind, each func(rollback.Object)) error { return kube.Scan(ctx, fd.api, k, each) },
	}
	err = checker.EachServed(kinds.Named(routing.KindIngress), func(object rollback.Object) {
		var i networkingv1.Ingress
		if runtime.DefaultUnstructuredConverter.FromUnstructured(object, &i) == nil {
			lines = slices.Concat(lines, defaultBackendClosure(&i), unreadClosure(&i, services), pathClosure(&i))
		}
	})
	return lines, errors.Join(servicesErr, err)
}

// defaultBackendClosure names an Ingress whose default backend has served other hosts.
func defaultBackendClosure(i *networkingv1.Ingress) []string {
	const forAll = "causeway.io/default-backend-for-all-hosts"
	_, decided := i.Annotations[forAll]
	isCiliums := ptr.Deref(i.Spec.IngressClassName, "") == "cilium"
	hostless := slices.ContainsFunc(i.Spec.Rules, func(r networkingv1.IngressRule) bool { return r.Host == "" })
	if i.Spec.DefaultBackend == nil || len(i.Spec.Rules) == 0 || decided || isCiliums || hostless {
		return nil
	}

	return []string{fmt.Sprintf(`the defaultBackend of Ingress %s/%s will serve only its own hosts; `+
		`to keep the others, set %s: "true" on it or its class`, i.Namespace, i.Name, forAll)}
}

// unreadClosure names an Ingress with another controller's protection.
func unreadClosure(i *networkingv1.Ingress, services map[lb.Name]map[string]string) []string {
	switch reason, redirected := gateway.UnreadEffects(i, services); {
	case reason != "":
		return []string{fmt.Sprintf("Ingress %s/%s will respond with 503, because %s; "+
			"replace it with a RoutePolicy, or remove it", i.Namespace, i.Name, reason)}
	case redirected:
		return []string{fmt.Sprintf("Ingress %s/%s will redirect plain HTTP to HTTPS, as another controller's annotation asks; "+
			"give it a certificate, or remove the annotation that clustermesh gateway check names", i.Namespace, i.Name)}
	}
	return nil
}

// AddControlLosses adds the access controls that nothing would enforce after a rollback.
func (fd Finder) AddControlLosses(ctx context.Context, o options.Options, lost *rollback.Losses) error {
	all, err := fd.controlsIgnoredBy06(ctx, o)
	for _, r := range all {
		lost.Add(ignoredControls, accesscontrols.Describe([]gateway.Restriction{r}))
	}
	return err
}
