package lb

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"causeway/internal/l4"
)

func TestMergeExports(t *testing.T) {
	younger := func(change ...func(*Export)) Export {
		return testExport(append(change, func(e *Export) { e.Since = 200 })...)
	}
	ports := func(ports ...ExportPort) func(*Export) { return func(e *Export) { e.Ports = ports } }
	tcp := testExport().Ports[0]
	udp := testExport().Ports[1]
	for _, test := range []struct {
		name    string
		exports map[string]Export
		ports   string
		reasons string
		message string
	}{
		{"one", map[string]Export{"east": testExport()}, "[tcp 42/TCP udp 42/UDP]", "", ""},
		{"alike", map[string]Export{"east": testExport(), "west": younger()}, "[tcp 42/TCP udp 42/UDP]", "", ""},
		{"more there",
			map[string]Export{"east": testExport(), "west": younger(ports(tcp,
				ExportPort{Name: "stcp", Protocol: SCTP, Port: 142}))},
			"[tcp 42/TCP udp 42/UDP stcp 142/SCTP]", "PortConflict",
			"port stcp 142/SCTP is served by west but not by all clusters; port udp 42/UDP is not served by cluster west"},
		{"another number",
			map[string]Export{"east": younger(ports(ExportPort{Name: "tcp", Protocol: l4.TCP, Port: 43})), "west": testExport(ports(tcp))}, "[tcp 42/TCP]", "PortConflict",
			"port tcp 43/TCP of cluster east is not served because an older export has tcp 42/TCP"},
		{"another name", map[string]Export{"east": testExport(ports(tcp)), "west": younger(ports(ExportPort{Name: "web", Protocol: l4.TCP, Port: 42}))}, "[tcp 42/TCP]", "PortConflict", "port web 42/TCP of cluster west is not served"},
		{"no name", map[string]Export{"east": testExport(ports(ExportPort{Protocol: l4.TCP, Port: 80})), "west": younger(ports(tcp))}, "[80/TCP]", "PortConflict", "port tcp 42/TCP of cluster west is not served because an older export has 80/TCP"},
		{"protocol above", map[string]Export{"east": testExport(ports(tcp)), "west": younger(ports(ExportPort{Name: "tcp", Protocol: l4.TCP, Port: 42, AppProtocol: "http"}))}, "[tcp 42/TCP]", "PortConflict", `appProtocol "http" of port tcp 42/TCP in cluster west is ignored`},
		{"of one second", map[string]Export{"west": testExport(ports(udp)), "east": testExport(ports(ExportPort{Name: "udp", Protocol: l4.UDP, Port: 43}))}, "[udp 43/UDP]", "PortConflict", "port udp 42/UDP of cluster west is not served"},
		{"all else", map[string]Export{"east": testExport(), "west": younger(func(e *Export) {
			e.Headless = true
			e.SessionAffinity = 0
			e.InternalTrafficPolicy = "Local"
			e.TrafficDistribution = "PreferClose"
			e.Families = []string{"IPv6"}
			e.Labels = map[string]string{"a": "b"}
			e.Annotations = map[string]string{"a": "b"}
		})}, "[tcp 42/TCP udp 42/UDP]",
			"TypeConflict,SessionAffinityConflict,InternalTrafficPolicyConflict,TrafficDistributionConflict,IPFamilyConflict,LabelsConflict,AnnotationsConflict",
			"session affinity: cluster west has None, but cluster east has ClientIP; the older export, from east, takes precedence"},
		{"a timeout", map[string]Export{"east": testExport(), "west": younger(func(e *Export) { e.SessionAffinity = 20 })}, "[tcp 42/TCP udp 42/UDP]", "SessionAffinityConfigConflict", "cluster west has 20 s, but cluster east has 10 s"},
		{"families in another order", map[string]Export{"east": testExport(), "west": younger(func(e *Export) { e.Families = []string{"IPv6", "IPv4"} })}, "[tcp 42/TCP udp 42/UDP]", "", ""},
	} {
		got := MergeExports(test.exports)
		var reasons, messages []string
		for _, c := range got.Conflicts {
			reasons = append(reasons, c.Reason)
			messages = append(messages, c.Message)
		}
		if fmt.Sprint(got.Ports) != test.ports || strings.Join(reasons, ",") != test.reasons ||
			!strings.Contains(strings.Join(messages, "; "), test.message) {
			t.Errorf("%s: ports %v, conflicts %q: %q", test.name, got.Ports, reasons, messages)
		}
		if len(got.Clusters) != len(test.exports) || got.Headless || got.InternalTrafficPolicy != "Cluster" ||
			len(got.Families) != 2 || len(got.Labels) > 0 {
			t.Errorf("%s: it is %+v", test.name, got)
		}
	}
}

func TestExportedBackends(t *testing.T) {
	name := Name{"web", "hello"}
	derived := Service{
		Cluster: "east", Name: DerivedName(name),
		Annotations: map[string]string{AnnotationImport: "hello", AnnotationExport: EncodeExport(testExport())},
		// an older export has another number
		Ports: []ServicePort{{Name: "tcp", Protocol: l4.TCP, Port: 42}, {Name: "udp", Protocol: l4.UDP, Port: 43}},
	}
	backends := []Backend{
		{
			Cluster: "east",
			Ports:   []BackendPort{{Name: "tcp", Protocol: l4.TCP, Port: 8042}, {Name: "udp", Protocol: l4.UDP, Port: 8042}},
		},
		{Cluster: "west", Ports: []BackendPort{{Name: "tcp", Protocol: l4.TCP, Port: 8042}}},
		{Cluster: "east", Ports: []BackendPort{{Name: "udp", Protocol: l4.UDP, Port: 8042}}},
	}
	if got := ExportedBackends(&derived, backends); len(got) != 1 ||
		!reflect.DeepEqual(got[0].Ports, backends[0].Ports[:1]) {
		t.Errorf("they are %+v", got)
	}
	derived.Headless = true
	if got := ExportedBackends(&derived, backends); len(got) != 2 {
		t.Errorf("names lead to %+v", got)
	}
	delete(derived.Annotations, AnnotationExport)
	if got := ExportedBackends(&derived, backends); len(got) != 0 {
		t.Errorf("it exports nothing, but %+v", got)
	}
}
