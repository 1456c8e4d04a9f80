package agent

import (
	"archive/tar"
	"bytes"
	"encoding/json"
	"net/netip"
	"reflect"
	"testing"

	"causeway/agent/internal/sections"
)

func TestBundleShowsTheResolvedSettings(t *testing.T) {
	configured := Config{Node: NodeConfig{Name: "node1", OtherAddress: netip.MustParseAddr("2001:db8::11")}}
	r := new(runner)
	start(r, &effectiveConfigPart{
		cfg: configured, clusterID: 7, cgroup: "/sys/fs/cgroup", wireGuardName: "cni-causeway",
		cilium:   ciliumSetup{wireGuardPorts: []uint16{51881, 51882}},
		underlay: underlayLink{}, // No interface has the other address.
	})

	var archive bytes.Buffer
	bundle := sections.NewBundle(&archive, "node1")
	r.api.FillBundle(t.Context(), bundle)
	if err := bundle.Close(); err != nil {
		t.Fatal(err)
	}

	files := tar.NewReader(&archive)
	if header, err := files.Next(); err != nil || header.Name != "node1/config.json" {
		t.Fatalf("the bundle has %+v, %v", header, err)
	}
	var got Config
	if err := json.NewDecoder(files).Decode(&got); err != nil {
		t.Fatal(err)
	}

	want := Config{
		Cluster: ClusterConfig{ConfiguredID: 7}, Node: NodeConfig{Name: "node1"}, Cgroup: "/sys/fs/cgroup",
		Encryption: EncryptionConfig{Ports: []uint16{51881, 51882}, DeviceName: "cni-causeway"},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
