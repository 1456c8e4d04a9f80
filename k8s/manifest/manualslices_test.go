package manifest

import (
	"fmt"
	"strings"
	"testing"
)

func TestParseManualSlices(t *testing.T) {
	const (
		service = "\n---\n{apiVersion: v1, kind: Service, metadata: {name: 1db}, spec: {ports: [{name: sql, port: 80}]}}"
		slice   = `{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, ports: [{name: sql, port: 5432}],
  metadata: {name: a, labels: {kubernetes.io/service-name: 1db}},
  endpoints: [{addresses: [192.0.2.7]}, {addresses: [192.0.2.8], conditions: {ready: false}}]}`
		legacy = `{apiVersion: v1, kind: Endpoints, metadata: {name: 1db},
  subsets: [{addresses: [{ip: 192.0.2.7}], notReadyAddresses: [{ip: 192.0.2.8}], ports: [{name: sql, port: 5432}]}]}`
	)
	for _, endpoints := range []string{slice, legacy} {
		got, err := declarations([]byte(endpoints + service))
		if err != nil {
			t.Fatal(err)
		}
		if s := got[0].Slices; len(s) != 1 || len(s[0].Backends) != 1 ||
			fmt.Sprint(s[0].Backends[0].Address, s[0].Ports) != "192.0.2.7 [{sql TCP 5432}]" {
			t.Errorf("%s: got %+v", endpoints, s)
		}
	}
	for _, c := range [][3]string{
		{"name: 1db", "name: other", "is not in the input"},
		{"kubernetes.io/service-name", "app", "is missing"},
		{"name: sql", "name: http", `no TCP port named "http"`},
		{"5432", "0", "port 0"},
		{"IPv4", "FQDN", "addressType"},
		{"IPv4", "IPv6", "not an IPv6 address"},
		{"192.0.2.7", "127.0.0.1", "loopback"},
		{"7]", "7], nodeName: node1", "nodeName"},
		{"7]}", "7]}, {addresses: [192.0.2.7]}", "listed twice"},
	} {
		_, err := declarations([]byte(strings.Replace(slice, c[0], c[1], 1) + service))
		if !strings.Contains(fmt.Sprint(err), c[2]) {
			t.Errorf("with %s: got %v, want %q", c[1], err, c[2])
		}
	}
}
