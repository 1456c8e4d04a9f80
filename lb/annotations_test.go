package lb

import (
	"reflect"
	"strings"
	"testing"
)

func TestParseAnnotations(t *testing.T) {
	for _, test := range []struct {
		name        string
		annotations map[string]string
		want        Options
		err         string
	}{
		{name: "none", want: Options{Affinity: AffinityNone}},
		{name: "another's", annotations: map[string]string{"prometheus.io/scrape": "yes"}, want: Options{Affinity: AffinityNone}},
		{name: "global is shared", annotations: map[string]string{AnnotationGlobal: "true"}, want: Options{Global: true, Shared: true, Affinity: AffinityNone}},
		{name: "not shared", annotations: map[string]string{AnnotationGlobal: "true", AnnotationShared: "false"}, want: Options{Global: true, Affinity: AffinityNone}},
		{name: "shared without global is nothing", annotations: map[string]string{AnnotationShared: "true"}, want: Options{Affinity: AffinityNone}},
		{name: "local", annotations: map[string]string{AnnotationGlobal: "true", AnnotationAffinity: "local"}, want: Options{Global: true, Shared: true, Affinity: AffinityLocal}},
		{name: "remote", annotations: map[string]string{AnnotationGlobal: "true", AnnotationAffinity: "remote"}, want: Options{Global: true, Shared: true, Affinity: AffinityRemote}},
		{name: "L7 off", annotations: map[string]string{AnnotationL7: "disabled", AnnotationL7Algorithm: "least_request"}, want: Options{Affinity: AffinityNone}},
		{name: "L7", annotations: map[string]string{AnnotationL7: "enabled"}, want: Options{Affinity: AffinityNone, L7: true, Route: DefaultL7Options()}},

		{name: "mirrored", annotations: map[string]string{AnnotationGlobal: "true", AnnotationSyncSlices: "true"}, want: Options{Global: true, Shared: true, Affinity: AffinityNone}},
		{name: "not mirrored", annotations: map[string]string{AnnotationSyncSlices: "false"}, want: Options{Affinity: AffinityNone}},

		{name: "mirrored without global", annotations: map[string]string{AnnotationSyncSlices: "true"}, err: "global-sync-endpoint-slices: true requires service.cilium.io/global: true,"},
		{name: "mirrored value", annotations: map[string]string{AnnotationGlobal: "true", AnnotationSyncSlices: "yes"}, err: `has the value "yes"; allowed values are true, false`},
		{name: "L7 value", annotations: map[string]string{AnnotationL7: "true"}, err: `has the value "true"; allowed values are enabled, disabled`},
		{name: "algorithm", annotations: map[string]string{AnnotationL7Algorithm: "fastest"}, err: "round_robin, least_request, least_latency, random"},
		{name: "affinity value", annotations: map[string]string{AnnotationAffinity: "near"}, err: `service.cilium.io/affinity has the value "near"; allowed values are none, local, remote, nearest`},
		{name: "affinity empty", annotations: map[string]string{AnnotationAffinity: ""}, err: "allowed values are none, local, remote, nearest"},
		{name: "boolean", annotations: map[string]string{AnnotationGlobal: "yes"}, err: `has the value "yes"; allowed values are true, false`},
		{name: "boolean case", annotations: map[string]string{AnnotationGlobal: "True"}, err: "allowed values are true, false"},
		{name: "misspelt", annotations: map[string]string{"service.cilium.io/globl": "true"}, err: "the supported service.cilium.io/ annotations are affinity, global, global-sync-endpoint-slices, lb-algorithm, lb-l7, "},
		{name: "ours", annotations: map[string]string{"causeway.io/weight": "3"}, err: `"causeway.io/weight" is not known`},
		{name: "former", annotations: map[string]string{"io.cilium/global-service": "true"}, err: "deprecated name"},
	} {
		t.Run(test.name, func(t *testing.T) {
			got, err := ParseAnnotations(test.annotations)
			if test.err != "" {
				if err == nil || !strings.Contains(err.Error(), test.err) {
					t.Errorf("got %v, want … %s …", err, test.err)
				}
				return
			}
			if err != nil || !reflect.DeepEqual(got, test.want) {
				t.Errorf("got %+v, %v, want %+v", got, err, test.want)
			}
		})
	}
}

func TestEveryAnnotationIsValidated(t *testing.T) {
	for _, prefix := range annotationPrefixes {
		for _, name := range knownAnnotations(prefix) {
			if _, err := ParseAnnotations(map[string]string{prefix + name: "\x00"}); err == nil {
				t.Errorf("%s%s accepts any value: give it Choices or a parser", prefix, name)
			}
		}
	}
	if _, err := ParseAnnotations(map[string]string{"causeway.io/audit": "true"}); err == nil {
		t.Error("a Service accepts a policy's annotation")
	}
}
