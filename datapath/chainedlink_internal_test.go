package datapath

import "testing"

func TestPodUID(t *testing.T) {
	const uid = "0b7d3c1e-52aa-4f0e-9c11-7e2d8a9b6f40"
	for cgroups, want := range map[string]string{
		"0::/kubepods/burstable/pod" + uid + "/f00d\n": uid,
		"0::/../../kubepods-besteffort.slice/kubepods-besteffort-pod0b7d3c1e_52aa_4f0e_9c11_7e2d8a9b6f40.slice/cri-containerd-f00d.scope\n": uid,
		"0::/kubepods/pod11111111-2222-3333-4444-555555555555/node/kubepods/pod" + uid +
			"/f00d\n": uid,
		"0::/kubepods/pod0b7d3c1e52aa4f0e9c117e2d8a9b6f40/f00d\n": "0b7d3c1e52aa4f0e9c117e2d8a9b6f40", // a static pod
		"0::/system.slice/containerd.service\n":                   "",
	} {
		if got := podUID(cgroups); got != want {
			t.Errorf("%q: got %q, want %q", cgroups, got, want)
		}
	}
}
