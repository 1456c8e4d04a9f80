package svid

// Settings of the SVID volume, on which agents and the installer agree.
const (
	// DefaultCSIDriver is the SPIFFE CSI driver's name, so that its manifests work.
	DefaultCSIDriver = "csi.spiffe.io"
	// NoCSIDriver, as a driver's name, disables the volume.
	NoCSIDriver = "none"
	// DefaultKubeletDir is also where the agent's pod mounts any other.
	DefaultKubeletDir = "/var/lib/kubelet"
)
