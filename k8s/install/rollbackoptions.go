package install

import (
	"context"
	"maps"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s"
	"causeway/k8s/rollback"
)

const resetOptions = "pass their defaults to clustermesh upgrade: 0, false or empty, unless its --help names another"

var (
	rejectedOptions = rollback.Loss{
		Feature: "new options", Fatal: true, Effect: "pods would not start, or not be replaced",
		Fix: resetOptions,
	}
	unreadableOptions = rollback.Loss{
		Feature: "new pod options", Fix: resetOptions,
		Effect: "they would keep working, but the CLI of " + rollback.Target + " could neither upgrade nor uninstall the cluster",
	}
	lostGlobalDNS = rollback.Loss{
		Feature: "global DNS", Fatal: true, Effect: "the nodes' DNS servers would keep giving their last answers",
		Fix: "remove the cluster from the delegation, reset the option with clustermesh upgrade, and wait 15 s",
	}
	lostHub = rollback.Loss{
		Feature: "the hub role", Fatal: true, Effect: "the peers that connect through this cluster would be cut off",
		Fix: "connect them in another way, and reset the option with clustermesh upgrade",
	}
	lostIssuers = rollback.Loss{
		Feature: "external CAs and custom trust domains", Fatal: true, Effect: "no certificates would be issued",
		Fix: "reset the options with clustermesh upgrade, and wait until the generated CA signs",
	}
	istioLayout = rollback.Loss{
		Feature: "Istio's cacerts layout", Effect: "pods would get no SVIDs",
		Fix: "add the same CA to the Secret as tls.crt, tls.key and ca.crt",
	}
	lostFederation = rollback.Loss{
		Feature: "SPIFFE federation", Effect: "pods would stop trusting foreign trust domains, and peers that have a custom one",
		Fix: "delete the ConfigMap",
	}
)

// checkTrustRollback adds the losses of workload identity's Secret and ConfigMap.
func (c *apiClient) checkTrustRollback(ctx context.Context, o *Options, lost *rollback.Losses) error {
	if !o.WorkloadIdentity.Enabled {
		return nil
	}
	if name := o.WorkloadIdentity.CASecret; name != "" {
		if ca, err := findObject[corev1.Secret](ctx, c, o.Namespace, name); err != nil {
			return err
		} else if ca != nil && ca.Data[corev1.TLSCertKey] == nil {
			lost.Add(istioLayout, "Secret "+o.Namespace+"/"+name)
		}
	}
	declared, err := findObject[corev1.ConfigMap](ctx, c, o.Namespace, k8s.FederationName)
	if declared != nil && len(declared.Data) > 0 {
		lost.Add(lostFederation, "ConfigMap "+o.Namespace+"/"+k8s.FederationName)
	}
	return err
}

// A newOption is one that version 0.3.0 rejects.
type newOption struct {
	flag string
	set  bool
}

// rollbackLosses lists the options that must be reset before a rollback.
func (o *Options) rollbackLosses() (lost rollback.Losses) {
	add := func(loss rollback.Loss, options ...newOption) {
		if o.Release != "" {
			loss.Fix = helmvalues.Advice(loss.Fix)
		}
		for _, option := range options {
			name := "--" + option.flag
			if o.Release != "" {
				name, _ = helmvalues.OfFlag(option.flag)
			}
			if option.set {
				lost.Add(loss, name)
			}
		}
	}
	w := o.WorkloadIdentity
	add(lostGlobalDNS, newOption{"global-dns-zone", len(o.GlobalDNS.Zones) > 0})
	add(lostHub, newOption{"transit-hub", o.Transit.Hub})
	add(lostIssuers,
		newOption{"inspection-ca-issuer", o.InspectionCA.Issuer != ""},
		newOption{"inspection-ca-secret", o.InspectionCA.Secret != ""},
		newOption{"trust-domain", w.TrustDomain != ""},
		newOption{"workload-ca-issuer", w.CAIssuer != ""})
	if o.Release != "" {
		return lost // Helm resets the others, which leave no state behind.
	}
	add(rejectedOptions, []newOption{
		{"access-log", o.AccessLog},
		{"agent-update-strategy", o.AgentUpdateStrategy.Type == appsv1.OnDeleteDaemonSetStrategyType},
		{"bundle-endpoint-port", w.BundleEndpointPort != 0},
		{"bundle-endpoint-secret", w.BundleEndpointSecret != ""},
		{"hubble-service", o.Hubble.Service},
		{"jwt-issuer", w.JWT.Issuer != ""},
		{"jwt-ttl", w.JWT.TTL != ""},
		{"masquerade-bpf", o.Masquerade.BPF},
		{"max-companion-memory", o.Limits.CompanionMemory != 0},
		{"max-connections", o.Limits.Connections != 0},
		{"mtu", o.MTU != 0},
		{"oidc-port", w.JWT.Port != 0},
		{"svid-dns-domain", w.DNSDomain != ""},
		{"svid-granularity", w.Granularity != ""},
		{"trace-otlp-ca-secret", o.Tracing.CASecret != ""},
		{"transit-no-proxy", o.Transit.NoProxy != ""},
		{"transit-proxy", o.Transit.Proxy != ""},
		{"transit-proxy-ca-secret", o.Transit.ProxyCASecret != ""},
		{"transit-proxy-secret", o.Transit.ProxySecret != ""},
		{"ui", o.UI.Enabled},
		{"workload-identity", w.Enabled && o.Mode == ModeChained},
	}...)
	add(unreadableOptions, o.newPodOptions()...)
	return lost
}

// newPodOptions change only Kubernetes objects, so the pods of 0.3.0 never see them.
// Its CLI does, in the stored options.
func (o *Options) newPodOptions() []newOption {
	strategy := o.AgentUpdateStrategy
	options := []newOption{
		{"agent-update-strategy", strategy != UpdateStrategy{} && strategy.Type != appsv1.OnDeleteDaemonSetStrategyType},
		{"controller-replicas", o.ControllerReplicas != 0},
	}
	workloads := o.Workloads()
	for _, name := range slices.Sorted(maps.Keys(workloads)) {
		w := workloads[name]
		options = append(options,
			newOption{name + "-pod-annotations", len(w.PodAnnotations) > 0},
			newOption{name + "-pod-labels", len(w.PodLabels) > 0},
			newOption{name + "-priority-class", w.PriorityClassName != ""})
	}
	return options
}

// withoutVolume drops the SVID volume's options. Users cannot reset them beside
// SPIRE, which owns the default driver.
func (w WorkloadIdentity) withoutVolume() WorkloadIdentity {
	w.CSIDriver, w.KubeletDir, w.noVolume = "", "", true
	return w
}
