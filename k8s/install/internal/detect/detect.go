// Package detect finds out how a cluster is set up, completes the options accordingly, and
// warns about what will not work there. It changes nothing in the cluster.
package detect

import (
	"context"
	"fmt"
	"net/netip"
	"strings"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/yaml"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// Detector finds out how a cluster is set up: its CIDRs, platform and CNI plugin.
// It changes nothing in the cluster.
type Detector struct{ api *kube.Client }

// New returns a detector for a cluster.
func New(api *kube.Client) Detector { return Detector{api} }

// CIDRs fills in the unset Service and pod CIDRs.
func (det Detector) CIDRs(ctx context.Context, o *options.Options) error {
	if err := det.detectServiceCIDRs(ctx, o); err != nil || len(o.PodCIDRs) > 0 || o.RouteByAddress {
		return err
	}
	return det.readKubeadmConfig(ctx, o)
}

// kubeadmConfig is a part of kubeadm's ClusterConfiguration.
type kubeadmConfig struct {
	ControlPlaneEndpoint string `json:"controlPlaneEndpoint"`
	Networking           struct {
		PodSubnet     string `json:"podSubnet"`
		ServiceSubnet string `json:"serviceSubnet"`
	} `json:"networking"`
}

// kubeadmConfig returns the zero value if there is none, or the user may not read it.
func (det Detector) kubeadmConfig(ctx context.Context) (config kubeadmConfig, err error) {
	configMap, err := kube.Get[corev1.ConfigMap](ctx, det.api, "kube-system", "kubeadm-config")
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		return config, nil
	}
	if err != nil {
		return config, fmt.Errorf("the API server %s: ConfigMap kube-system/kubeadm-config: %w", det.api.Host, err)
	}
	if err := yaml.Unmarshal([]byte(configMap.Data["ClusterConfiguration"]), &config); err != nil {
		return config, fmt.Errorf("ConfigMap kube-system/kubeadm-config: ClusterConfiguration: %w", err)
	}
	return config, nil
}

// readKubeadmConfig fills in options from kubeadm's cluster configuration, if
// there is one.
func (det Detector) readKubeadmConfig(ctx context.Context, o *options.Options) error {
	config, err := det.kubeadmConfig(ctx)
	if err != nil {
		return fmt.Errorf("%w: %s and %s",
			err, helmvalues.Pass(helmvalues.Name("pod-cidr")), helmvalues.Name("service-cidr"))
	}
	for _, f := range []struct {
		to   *[]netip.Prefix
		text string
	}{{&o.PodCIDRs, config.Networking.PodSubnet}, {&o.ServiceCIDRs, config.Networking.ServiceSubnet}} {
		if len(*f.to) > 0 || f.text == "" {
			continue
		}
		if *f.to, err = ParsePrefixes(strings.Split(f.text, ",")); err != nil {
			return fmt.Errorf("ConfigMap kube-system/kubeadm-config: %w: %s and %s",
				err, helmvalues.Pass(helmvalues.Name("pod-cidr")), helmvalues.Name("service-cidr"))
		}
	}
	return nil
}

// ParsePrefixes parses CIDRs, which may be surrounded by spaces.
func ParsePrefixes(texts []string) (out []netip.Prefix, err error) {
	for _, text := range texts {
		p, err := netip.ParsePrefix(strings.TrimSpace(text))
		if err != nil {
			return nil, err
		}
		out = append(out, p)
	}
	return out, nil
}
