package install

import "testing"

func TestChartsDefaultForPeersIsAnnounced(t *testing.T) {
	for name, c := range map[string]struct {
		has  Options
		want int
	}{
		"a release without it": {Options{Release: "causeway"}, 1},
		"a release with it":    {Options{Release: "causeway", MasqueradePeers: true}, 0},
		"the CLI":              {Options{}, 0},
	} {
		if got := ReleaseWarnings(c.has); len(got) != c.want {
			t.Errorf("%s gets the warnings %q, want %d", name, got, c.want)
		}
	}
}
