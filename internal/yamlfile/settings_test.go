package yamlfile

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
)

type settings struct {
	Cluster struct {
		Name  string         `json:"name"`
		ID    uint8          `json:"id"`
		CIDRs []netip.Prefix `json:"cidrs"`
	} `json:"cluster"`
	Labels map[string]string `json:"labels"`
}

func TestSettingsMistakes(t *testing.T) {
	for text, want := range map[string]string{
		"cluster:\n  nmae: west":                         "line 2: cluster.nmae is an unknown field: did you mean name?",
		"cluster:\n  name: a\n  id: \"2\"":               "line 3: cluster.id must be a whole number from 0 to 255: remove the quotes",
		"cluster:\n  id: 256":                            "line 2: cluster.id must be a whole number from 0 to 255",
		"cluster:\n  name: no":                           "line 2: cluster.name must be a string: put it in quotes",
		"labels:\n  a.io/b: 007":                         `line 2: labels["a.io/b"] must be a string: put it in quotes`,
		"cluster:\n  cidrs:\n  - 10.0.0.0/8\n  - 10.1":   "line 4: cluster.cidrs[1] must be a CIDR",
		"cluster:\n  cidrs: 10.0.0.0/8":                  "line 2: cluster.cidrs must be a list",
		"cluster: {name: a}\nlabels: {}\ncluster: {}":    `line 3: the key "cluster" is repeated`,
		"cluster: {name: a}\n---\nlabels: {}":            "line 3: a second document",
		"labels: {a: \"caf\xe9\"}":                       "line 1: it has a character that is not UTF-8",
		"{\"labels\": {},\n\"cluster\": {\"id\": true}}": "line 2: cluster.id must be a whole number",
	} {
		if got := fmt.Sprint(Unmarshal([]byte(text), new(settings))); !strings.HasPrefix(got, want) {
			t.Errorf("%q:\n got %s\nwant %s", text, got, want)
		}
	}
}

func TestSettingsAsPeopleSaveThem(t *testing.T) {
	var s settings
	err := Unmarshal([]byte("\ufeff# caf\xe9\r\n---\r\nCluster: {name: 7, id: 2}\r\nlabels: {a: true}\r\n---\r\n"), &s)
	if err != nil || s.Cluster.Name != "7" || s.Cluster.ID != 2 || s.Labels["a"] != "true" {
		t.Errorf("got %+v: %v", s, err)
	}
}
