package datapath

// SetHandover selects the connections to pod IPs that are taken over from Cilium's
// ClusterMesh: none, the new ones, or the open ones too. It needs Config.Handover.
func (m *TunnelMap) SetHandover(fresh, open bool) error {
	var stage uint32 // enum handover_stage
	if open {
		stage = 2
	} else if fresh {
		stage = 1
	}
	return m.handover.put(0, stage)
}
