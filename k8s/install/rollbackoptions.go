package install

import (
	"context"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"

	"causeway/internal/helmvalues"
	"causeway/internal/rollback"
	"causeway/k8s"
)

var (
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

// rollbackLosses lists the options that version 0.3.0 rejects. Those that only
// change a pod's spec, such as its labels, keep working.
func (o *Options) rollbackLosses() (lost rollback.Losses) {
	loss := rollback.Loss{
		Feature: "new options", Fatal: true, Effect: "pods would not start, or not be replaced",
		Fix: "reset them to their defaults with clustermesh upgrade",
	}
	if o.Release != "" {
		loss.Fix = helmvalues.Advice(loss.Fix)
	}
	w := o.WorkloadIdentity
	for _, option := range []struct {
		flag string
		set  bool
	}{
		{"access-log", o.AccessLog},
		{"agent-update-strategy", o.AgentUpdateStrategy.Type == appsv1.OnDeleteDaemonSetStrategyType},
		{"bundle-endpoint-port", w.BundleEndpointPort != 0},
		{"bundle-endpoint-secret", w.BundleEndpointSecret != ""},
		{"csi-driver", w.CSIDriver != ""},
		{"global-dns-zone", len(o.GlobalDNS.Zones) > 0},
		{"hubble-service", o.Hubble.Service},
		{"inspection-ca-issuer", o.InspectionCA.Issuer != ""},
		{"inspection-ca-secret", o.InspectionCA.Secret != ""},
		{"jwt-issuer", w.JWT.Issuer != ""},
		{"jwt-ttl", w.JWT.TTL != ""},
		{"masquerade-bpf", o.Masquerade.BPF},
		{"mtu", o.MTU != 0},
		{"oidc-port", w.JWT.Port != 0},
		{"svid-dns-domain", w.DNSDomain != ""},
		{"svid-granularity", w.Granularity != ""},
		{"trace-otlp-ca-secret", o.Tracing.CASecret != ""},
		{"transit-hub", o.Transit.Hub},
		{"transit-no-proxy", o.Transit.NoProxy != ""},
		{"transit-proxy", o.Transit.Proxy != ""},
		{"transit-proxy-ca-secret", o.Transit.ProxyCASecret != ""},
		{"transit-proxy-secret", o.Transit.ProxySecret != ""},
		{"trust-domain", w.TrustDomain != ""},
		{"ui", o.UI.Enabled},
		{"workload-ca-issuer", w.CAIssuer != ""},
		{"workload-identity", w.Enabled && o.Mode == ModeChained},
	} {
		name := "--" + option.flag
		if o.Release != "" {
			name, _ = helmvalues.OfFlag(option.flag)
		}
		if option.set {
			lost.Add(loss, name)
		}
	}
	return lost
}
