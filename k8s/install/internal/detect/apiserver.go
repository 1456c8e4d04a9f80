package detect

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"

	discoveryv1 "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// APIServer returns the "host:port" at which nodes reach the API server.
func (det Detector) APIServer(ctx context.Context) (string, error) {
	endpoint, err := det.controlPlaneEndpoint(ctx)
	if err != nil {
		return "", fmt.Errorf("%w: %s host:port, as nodes reach it",
			err, helmvalues.Pass(helmvalues.Name("api-server")))
	}
	// The kubelets use this name too, and it survives a change of addresses.
	if hasHostName(endpoint) {
		return endpoint, nil
	}

	server, err := apiServer(det.api.Host)
	switch {
	case err != nil && endpoint != "":
		return endpoint, nil
	case errors.Is(err, errLoopback):
		return det.advertisedAPIServer(ctx, err)
	}
	return server, err
}

// controlPlaneEndpoint returns kubeadm's shared address of all API servers as
// "host:port", or "" if it has none or a loopback address.
func (det Detector) controlPlaneEndpoint(ctx context.Context) (string, error) {
	config, err := det.kubeadmConfig(ctx)
	if err != nil || config.ControlPlaneEndpoint == "" {
		return "", err
	}

	host, port, err := net.SplitHostPort(config.ControlPlaneEndpoint)
	if err != nil { // Without a port, kubeadm uses the API server's own.
		host = config.ControlPlaneEndpoint
		port = det.advertisedPort(ctx)
	}
	if isLoopback(host) {
		return "", nil
	}
	return net.JoinHostPort(host, port), nil
}

// advertisedPort returns the port on which API servers listen, or kubeadm's default.
func (det Detector) advertisedPort(ctx context.Context) string {
	slice, err := kube.Get[discoveryv1.EndpointSlice](ctx, det.api, metav1.NamespaceDefault, "kubernetes")
	if err != nil || len(slice.Ports) == 0 || slice.Ports[0].Port == nil {
		return "6443"
	}
	return strconv.Itoa(int(*slice.Ports[0].Port))
}

// APIServerWarnings suggests kubeadm's name for the API server if the options have
// an IP.
func (det Detector) APIServerWarnings(ctx context.Context, o options.Options) []string {
	if o.APIServer.Host == "" || hasHostName(o.APIServer.String()) {
		return nil
	}
	endpoint, err := det.controlPlaneEndpoint(ctx)
	if err != nil || !hasHostName(endpoint) {
		return nil
	}
	if o.Release != "" { // The chart has a separate value for the port.
		endpoint, _, _ = net.SplitHostPort(endpoint)
	}
	return []string{fmt.Sprintf("agents reach the API server at %s, and fail if that address changes: "+
		"to use kubeadm's name for it, set %s to %s", o.APIServer, helmvalues.Name("api-server"), endpoint)}
}

// hasHostName reports whether "host:port" has a DNS name.
func hasHostName(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && net.ParseIP(host) == nil
}

// isLoopback reports whether connections to a host stay on the client's machine.
// That includes 0.0.0.0, which k3d writes to the kubeconfig.
func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return host == "localhost"
	}
	return ip.IsLoopback() || ip.IsUnspecified()
}

// errLoopback means that the kubeconfig has a loopback address, which nodes
// cannot use.
var errLoopback = helmvalues.Errorf("is a loopback address: %s host:port, as nodes reach it",
	helmvalues.Pass(helmvalues.Name("api-server")))

// advertisedAPIServer returns the API server's address from the endpoints of the
// Service "kubernetes", for when the kubeconfig has none that nodes can use. It
// returns why unless there is exactly one endpoint, because agents must not
// depend on one of several control plane machines.
func (det Detector) advertisedAPIServer(ctx context.Context, why error) (string, error) {
	slice, err := kube.Get[discoveryv1.EndpointSlice](ctx, det.api, metav1.NamespaceDefault, "kubernetes")
	if err != nil {
		return "", fmt.Errorf("the API server %s: EndpointSlice default/kubernetes: %w: %w", det.api.Host, err, why)
	}
	if len(slice.Endpoints) != 1 || len(slice.Endpoints[0].Addresses) == 0 || len(slice.Ports) == 0 ||
		slice.Ports[0].Port == nil {
		return "", why
	}
	return net.JoinHostPort(slice.Endpoints[0].Addresses[0], strconv.Itoa(int(*slice.Ports[0].Port))), nil
}

// apiServer converts a kubeconfig's URL to an address that nodes can reach.
func apiServer(host string) (string, error) {
	u, err := url.Parse(host)
	if err != nil || u.Hostname() == "" {
		return "", fmt.Errorf("the API server's URL %q has no host: %s host:port, as nodes reach it",
			host, helmvalues.Pass(helmvalues.Name("api-server")))
	}
	if strings.Trim(u.Path, "/") != "" {
		return "", fmt.Errorf("the kubeconfig's API server is at %s, behind a path-based proxy that agents cannot "+
			"use: %s host:port, as nodes reach the API server directly",
			host, helmvalues.Pass(helmvalues.Name("api-server")))
	}
	name := u.Hostname()
	port := u.Port()
	if port == "" {
		port = map[string]string{"https": "443", "http": "80"}[u.Scheme]
	}
	if isLoopback(name) {
		return "", fmt.Errorf("the kubeconfig's API server is at %s, which %w", host, errLoopback)
	}
	return net.JoinHostPort(name, port), nil
}
