package lb

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzClusterSelector(f *testing.F) {
	f.Add("area in (eu, us),same(env)", "a.io/tier!=edge, env notin (dev)")
	f.Fuzz(func(t *testing.T, a, b string) {
		first, errFirst := ClusterSelector(a).parse()
		second, errSecond := ClusterSelector(b).parse()
		both, err := ClusterSelector(a).And(ClusterSelector(b)).parse()
		if len(a+b) < MaxClusterSelector && (err == nil) != (errFirst == nil && errSecond == nil) {
			t.Fatalf("%q and %q: %v", a, b, err)
		}
		for _, term := range append(first, second...) {
			kept := slices.ContainsFunc(both, func(other selectorTerm) bool { return reflect.DeepEqual(term, other) })
			if (err == nil && !kept) || (term.values == nil) != strings.HasPrefix(term.text, "same(") {
				t.Errorf("the term %+v is lost or misread", term)
			}
		}
	})
}

// FuzzControlSettings takes the settings from a peer. A cluster whose own are equal must
// meet them, and one without any must meet none that they require.
func FuzzControlSettings(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`[{"kind":"sourceRanges","anyOf":[{"cidrs":{"allow":["10.0.0.0/8"]},"deny":["10.1.0.0/16"]}]},
		  {"kind":"rateLimit","requests":"a","anyOf":[{"max":{"rate":1.5},"values":{"by":["a","b"]}}]}]`,
		"sha256:00",
	}, func(t *testing.T, text []byte) {
		theirs := ControlSettings(text)
		required, valid := theirs.list()
		kinds := Controls("jwt")
		for _, r := range required {
			kinds = kinds.With(r.Kind)
		}

		if weaker := theirs.unmetBy(theirs, kinds); weaker != "" {
			t.Errorf("equal settings are weaker in %q", weaker)
		}
		requiresSome := slices.ContainsFunc(required, func(r ControlSetting) bool {
			return slices.Contains(kinds.kinds(), string(r.Kind))
		})
		if theirs != "" && (!valid || requiresSome) && theirs.unmetBy("", kinds) == "" {
			t.Error("a cluster without settings meets them")
		}
	})
}

// FuzzSalvageAnnotations checks that what remains of a Service's annotations is valid, and that
// an invalid boundary closes the Service.
func FuzzSalvageAnnotations(f *testing.F) {
	for _, seed := range []string{
		"global=true failover=east,west affinity=local l7-timout=1s", "global=yes clusters=east=1,west=O shard=false",
		"global=true only-clusters=area( causway.io/failover=east", "lb-l7=enabled l7-timeout=1s l7-try-timeout=2s",
	} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, text string) {
		all := shortAnnotations(text)
		_, invalid := ParseAnnotations(all)

		valid, messages := SalvageAnnotations(all)
		if _, err := ParseAnnotations(valid); err != nil {
			t.Errorf("%v remains, which is invalid: %v", valid, err)
		}
		if (invalid == nil) != (len(messages) == 0) {
			t.Errorf("the error is %v, but the messages are %q", invalid, messages)
		}

		boundary, had := all[AnnotationOnlyClusters]
		if kept := valid[AnnotationOnlyClusters]; had && kept != boundary && kept != string(NoClusters) {
			t.Errorf("the boundary %q becomes %q", boundary, kept)
		}
	})
}
