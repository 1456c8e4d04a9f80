package install

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/yaml"
)

// detector finds out how a cluster is set up: its CIDRs, platform and CNI plugin.
// It changes nothing in the cluster.
type detector struct{ api *apiClient }

// Detect fills in unset CIDRs and the API server address from the cluster.
// Options that cannot be detected stay empty, and Check names the flags to pass.
func (c *Cluster) Detect(ctx context.Context, o *Options) error {
	if err := c.detector.detectCIDRs(ctx, o); err != nil {
		return err
	}
	if o.APIServer == "" && o.Mode == ModeCNI {
		server, err := apiServer(c.api.host)
		if errors.Is(err, errLoopback) {
			server, err = c.detector.advertisedAPIServer(ctx, err)
		}
		if err != nil {
			return err
		}
		o.APIServer = server
	}
	return c.detector.detectCNIDirs(ctx, o)
}

func (det detector) detectCIDRs(ctx context.Context, o *Options) error {
	if err := det.detectServiceCIDRs(ctx, o); err != nil || len(o.PodCIDRs) > 0 || o.RouteByAddress {
		return err
	}
	return det.readKubeadmConfig(ctx, o)
}

// errLoopback means that the kubeconfig has a loopback address, which nodes
// cannot use.
var errLoopback = errors.New("is a loopback address: pass --api-server host:port, as nodes reach it")

// advertisedAPIServer returns the API server's address from the endpoints of the
// Service "kubernetes", for when the kubeconfig has none that nodes can use. It
// returns why unless there is exactly one endpoint, because agents must not
// depend on one of several control plane machines.
func (det detector) advertisedAPIServer(ctx context.Context, why error) (string, error) {
	slice, err := getObject[discoveryv1.EndpointSlice](ctx, det.api, metav1.NamespaceDefault, "kubernetes")
	if err != nil {
		return "", fmt.Errorf("the API server %s: EndpointSlice default/kubernetes: %w: %w", det.api.host, err, why)
	}
	if len(slice.Endpoints) != 1 || len(slice.Endpoints[0].Addresses) == 0 || len(slice.Ports) == 0 ||
		slice.Ports[0].Port == nil {
		return "", why
	}
	return net.JoinHostPort(slice.Endpoints[0].Addresses[0], strconv.Itoa(int(*slice.Ports[0].Port))), nil
}

// readKubeadmConfig fills in options from kubeadm's cluster configuration, if
// there is one.
func (det detector) readKubeadmConfig(ctx context.Context, o *Options) error {
	configMap, err := getObject[corev1.ConfigMap](ctx, det.api, "kube-system", "kubeadm-config")
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("the API server %s: ConfigMap kube-system/kubeadm-config: %w", det.api.host, err)
	}
	var config struct {
		Networking struct {
			PodSubnet     string `json:"podSubnet"`
			ServiceSubnet string `json:"serviceSubnet"`
		} `json:"networking"`
	}
	if err := yaml.Unmarshal([]byte(configMap.Data["ClusterConfiguration"]), &config); err != nil {
		return fmt.Errorf(
			"ConfigMap kube-system/kubeadm-config: ClusterConfiguration: %w: pass --pod-cidr and --service-cidr", err)
	}
	for _, f := range []struct {
		to   *[]netip.Prefix
		text string
	}{{&o.PodCIDRs, config.Networking.PodSubnet}, {&o.ServiceCIDRs, config.Networking.ServiceSubnet}} {
		if len(*f.to) > 0 || f.text == "" {
			continue
		}
		if *f.to, err = prefixes(strings.Split(f.text, ",")); err != nil {
			return fmt.Errorf("ConfigMap kube-system/kubeadm-config: %w: pass --pod-cidr and --service-cidr", err)
		}
	}
	return nil
}

func prefixes(texts []string) (out []netip.Prefix, err error) {
	for _, text := range texts {
		p, err := netip.ParsePrefix(strings.TrimSpace(text))
		if err != nil {
			return nil, err
		}
		out = append(out, p)
	}
	return out, nil
}

// apiServer converts a kubeconfig's URL to an address that nodes can reach.
func apiServer(host string) (string, error) {
	u, err := url.Parse(host)
	if err != nil || u.Hostname() == "" {
		return "", fmt.Errorf("the API server's URL %q has no host: pass --api-server host:port, as nodes reach it",
			host)
	}
	if strings.Trim(u.Path, "/") != "" {
		return "", fmt.Errorf("the kubeconfig's API server is at %s, behind a path-based proxy that agents cannot "+
			"use: pass --api-server host:port, as nodes reach the API server directly", host)
	}
	name, port := u.Hostname(), u.Port()
	if port == "" {
		port = map[string]string{"https": "443", "http": "80"}[u.Scheme]
	}
	if ip, err := netip.ParseAddr(name); name == "localhost" || err == nil && ip.IsLoopback() {
		return "", fmt.Errorf("the kubeconfig's API server is at %s, which %w", host, errLoopback)
	}
	if slices.Contains([]string{"", "0.0.0.0"}, name) {
		return "", fmt.Errorf("the kubeconfig's API server %s is not a usable address: pass --api-server host:port",
			host)
	}
	if strings.Contains(name, ":") {
		name = "[" + name + "]"
	}
	return name + ":" + port, nil
}
