package gatewaycheck

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
)

// streamConfigMaps are the usual names of ingress-nginx's TCP and UDP ports. Charts
// append the protocol to the release's name.
var streamConfigMaps = []string{
	"tcp-services", "udp-services", "ingress-nginx-tcp", "ingress-nginx-udp",
	"nginx-ingress-tcp-microk8s-conf", "nginx-ingress-udp-microk8s-conf",
}

var streamEntry = regexp.MustCompile(`^\d+ +(([a-z0-9-]+)/[a-z0-9-]+:[a-z0-9-]+)`)

func isStreamConfigMap(m *corev1.ConfigMap) bool {
	return slices.Contains(streamConfigMaps, m.Name) ||
		(isNginxConfigMap(m) && (strings.Contains(m.Name, "tcp") || strings.Contains(m.Name, "udp")))
}

// lostPorts reports the ports that ingress-nginx forwards without an Ingress.
func (c *check) lostPorts(m *corev1.ConfigMap) (findings []Finding) {
	if !isStreamConfigMap(m) {
		return nil
	}
	protocol := "TCP"
	if strings.Contains(m.Name, "udp") {
		protocol = "UDP"
	}
	for _, port := range slices.Sorted(maps.Keys(m.Data)) {
		if to := streamEntry.FindStringSubmatch(port + " " + m.Data[port]); to != nil &&
			(c.reports(to[2]) || c.reports(m.Namespace)) {
			findings = append(findings, Finding{Verdict: Closed, Message: fmt.Sprintf(
				"ingress-nginx forwards %s port %s to %s, and Causeway does not read this ConfigMap. Use a Gateway "+
					"with a %[1]sRoute, or a LoadBalancer Service", protocol, port, to[1])})
		}
	}
	return findings
}
