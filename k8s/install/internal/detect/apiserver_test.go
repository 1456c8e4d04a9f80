package detect

import (
	"fmt"
	"strings"
	"testing"

	"causeway/k8s/install/options"
)

func detectorWithEndpoint(t *testing.T, endpoint string) Detector {
	return detectorOf(t, map[string]string{
		"kubeadm-config": `{apiVersion: v1, kind: ConfigMap, data: {ClusterConfiguration: "controlPlaneEndpoint: '` + endpoint + `'"}}`,
		"kubernetes":     "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, endpoints: [{addresses: [192.0.2.1]}], ports: [{port: 8443}]}",
	})
}

func TestDetectAPIServer(t *testing.T) {
	for _, tc := range []struct{ kubeconfig, endpoint, want string }{
		{"127.0.0.1:40000", "east-control-plane:6443", "east-control-plane:6443"},
		{"192.0.2.1:8443", "api.east", "api.east:8443"},
		{"127.0.0.1:40000", "2001:db8::9", "[2001:db8::9]:8443"},
		{"api.east", "192.0.2.9:6443", "api.east:443"},
		{"127.0.0.1:40000", "localhost:6443", "192.0.2.1:8443"},
		{"0.0.0.0:40000", "", "192.0.2.1:8443"},
		{"[::]:40000", "", "192.0.2.1:8443"},
	} {
		c := detectorWithEndpoint(t, tc.endpoint)
		c.api.Host = "https://" + tc.kubeconfig // Requests still go to the test's server.
		if got, err := c.APIServer(t.Context()); got != tc.want || err != nil {
			t.Errorf("%+v: got %q, %v", tc, got, err)
		}
	}
}

func TestWarningAboutAnAPIServerIP(t *testing.T) {
	c := detectorWithEndpoint(t, "api.east:6443")
	for installed, want := range map[string]bool{"192.0.2.1:6443": true, "other.east:6443": false, "": false} {
		got := fmt.Sprint(c.APIServerWarnings(t.Context(), options.Options{APIServer: options.ParseAPIServer(installed)}))
		if strings.Contains(got, "--api-server to api.east:6443") != want {
			t.Errorf("with %q: %s", installed, got)
		}
	}
}

func TestAPIServer(t *testing.T) {
	for host, want := range map[string]string{
		"https://192.0.2.1:6443": "192.0.2.1:6443", "https://api.east": "api.east:443", "https://[2001:db8::1]:6443": "[2001:db8::1]:6443",
		"https://127.0.0.1:6443": "", "https://localhost:6443": "", "": "", "https://[::1]": "",
		"https://rancher.example.com/k8s/clusters/c-m-1": "", "https://192.0.2.1/": "192.0.2.1:443",
	} {
		got, err := apiServer(host)
		if got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v, want %q", host, got, err, want)
		}
	}
}
