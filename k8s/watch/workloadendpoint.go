package watch

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s"
)

// SPIFFESocketVariable tells SPIFFE's clients where the Workload API is.
const SPIFFESocketVariable = "SPIFFE_ENDPOINT_SOCKET"

// tcpURL matches a Workload API address, whose host is usually a variable.
var tcpURL = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`tcp://(?:\[[^\]\s]*\]|[^\s/:"',]*):([0-9]+)`)
})

// PodNamesWorkloadAPI is [NamesWorkloadAPI] for a pod on this node. known is false for an unknown pod.
func (s *Source) PodNamesWorkloadAPI(namespace, name, uid string, port uint16) (names, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	pod, ok := s.pods.known[types.NamespacedName{Namespace: namespace, Name: name}]
	if !ok || (uid != "" && !k8s.HasUID(pod.object, uid)) {
		return false, false
	}
	return NamesWorkloadAPI(pod.object, port), true
}

// NamesWorkloadAPI reports whether a pod's spec asks for the Workload API's TCP endpoint at a port.
// Ephemeral containers do not count, because one would open it for the rest of the pod's life.
// A container asks with a tcp:// URL in a variable, an argument or its command, or with a
// SPIFFE_ENDPOINT_SOCKET that has a valueFrom, or is built from other variables and does not
// begin with unix:.
func NamesWorkloadAPI(pod *corev1.Pod, port uint16) bool {
	return slices.ContainsFunc(slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers), func(c corev1.Container) bool {
		return hasIndirectSocket(&c) || slices.Contains(namedTCPPorts(&c), strconv.Itoa(int(port)))
	})
}

// HasTCPURL reports whether a text has a tcp:// URL with a port.
func HasTCPURL(text string, port uint16) bool {
	return slices.Contains(tcpPorts(text), strconv.Itoa(int(port)))
}

func tcpPorts(text string) (ports []string) {
	if !strings.Contains(text, "tcp://") {
		return nil
	}
	for _, match := range tcpURL().FindAllStringSubmatch(text, -1) {
		ports = append(ports, match[1])
	}
	return ports
}

// namedTCPPorts returns the ports of the tcp:// URLs in a container's command, arguments and variables.
func namedTCPPorts(c *corev1.Container) (ports []string) {
	for _, word := range slices.Concat(c.Command, c.Args) {
		ports = append(ports, tcpPorts(word)...)
	}

	for _, v := range c.Env {
		ports = append(ports, tcpPorts(v.Value)...)
	}
	return ports
}

// hasIndirectSocket reports whether a container sets [SPIFFESocketVariable] to a value that its spec
// does not show. Agents may not read ConfigMaps and Secrets, and need not: the name shows the intent.
func hasIndirectSocket(c *corev1.Container) bool {
	return slices.ContainsFunc(c.Env, func(v corev1.EnvVar) bool {
		expanded := strings.Contains(v.Value, "$(") && !strings.HasPrefix(v.Value, "unix:")
		return v.Name == SPIFFESocketVariable && (v.ValueFrom != nil || expanded)
	})
}

// slimContainer keeps a container's ports, and the result of [NamesWorkloadAPI].
func slimContainer(c *corev1.Container) corev1.Container {
	slim := corev1.Container{Ports: c.Ports}
	for _, port := range namedTCPPorts(c) {
		slim.Args = append(slim.Args, "tcp://:"+port)
	}
	if hasIndirectSocket(c) {
		slim.Env = []corev1.EnvVar{{Name: SPIFFESocketVariable, ValueFrom: &corev1.EnvVarSource{}}}
	}
	return slim
}
