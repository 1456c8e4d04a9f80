package lb

import (
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
)

// shortAnnotations reads "global=true failover=a,b". A name without a prefix gets that of the annotation it is nearest to.
func shortAnnotations(text string) map[string]string {
	all := map[string]string{}
	for pair := range strings.FieldsSeq(text) {
		key, value, _ := strings.Cut(pair, "=")
		if !strings.Contains(key, "/") {
			key = path.Dir(meantAnnotation(key)) + "/" + key
		}
		all[key] = value
	}
	return all
}

func TestSalvageAnnotations(t *testing.T) {
	const closed = " only-clusters=" + string(NoClusters)
	for given, want := range map[string]string{
		"global=true failover=east,west l7-timout=1s":             "global=true failover=east,west",
		"global=true shared=false causeway.io/other=1":            "global=true shared=false",
		"global=true shared=no":                                   "global=true shared=false",
		"global=true shard=false":                                 "global=true shared=false",
		"global=true failover=east,,west":                         "global=true" + closed,
		"global=true failovr=east,west":                           "global=true" + closed,
		"global=true failover-order=east,west":                    "global=true" + closed,
		"global=true service.cilium.io/failover=east,west":        "global=true" + closed,
		"global=true causway.io/failover=east,west":               "global=true" + closed,
		"global=true clusters=east=1,west=O":                      "global=true" + closed,
		"global=true clusters=east=1 failover=west":               "global=true clusters=east=1" + closed,
		"global=true failover=east,west failover-strict=yes":      "global=true failover=east,west" + closed,
		"global=true failover=east,west affinity=local":           "global=true failover=east,west",
		"global=true failover=a failover-strict=true min-ready=2": "global=true failover=a failover-strict=true",
		"global=yes failover=east,west":                           "global=true shared=false failover=east,west" + closed,
		"global=yes lb-l7=enabled":                                "lb-l7=enabled",
		"failover=east,,west":                                     "",
		"l7-timeout=1s l7-try-timeout=2s":                         "l7-timeout=1s",
		"l7-health=tcp l7-health-interval=1s l7-retries=x":        "l7-health=tcp l7-health-interval=1s",
	} {
		valid, messages := SalvageAnnotations(shortAnnotations(given))
		if !maps.Equal(valid, shortAnnotations(want)) || len(messages) != 1 {
			t.Errorf("%s becomes %v, with %q; want %s", given, valid, messages, want)
		}
		if _, err := ParseAnnotations(valid); err != nil {
			t.Errorf("%s: the result is invalid: %v", given, err)
		}
	}

	if (Fleet{"east": "annotations=invalid", "west": "annotations=other"}).Boundary("east", NoClusters).Admits("east") {
		t.Error("NoClusters admits a cluster")
	}
}

func TestInvalidOrderOfAnExportClosesTheImport(t *testing.T) {
	for given, closed := range map[string]bool{"failover=east,,west": true, "failover=east,west l7-timout=1s": false} {
		merged := MergeExports(map[string]Export{"east": {Annotations: shortAnnotations(given)}})
		if (OnlyClusters(merged.Annotations) == NoClusters) != closed {
			t.Errorf("%s: the import has %v", given, merged.Annotations)
		}

		parsed, err := parseValid(balancingAnnotations(merged.Annotations))
		if err == nil || (!closed && !slices.Equal(parsed.Route.Failover, []string{"east", "west"})) {
			t.Errorf("%s: the order is %v: %v", given, parsed.Route.Failover, err)
		}
	}
}
