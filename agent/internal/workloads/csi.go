package workloads

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"
	registration "k8s.io/kubelet/pkg/apis/pluginregistration/v1"

	"causeway/identity/spiffe/svid"
	"causeway/internal/helmvalues"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// CSIConfig configures the CSI node plugin.
type CSIConfig struct {
	// Driver is the driver's name. Empty disables the plugin.
	Driver string
	Node   string
	// KubeletDir is the kubelet's root directory as the agent sees it.
	KubeletDir string
	// RecordDir lists the published volumes, and should not survive a reboot.
	RecordDir string
}

const (
	// pluginSocket serves both registration and CSI.
	pluginSocket = "causeway-csi.sock"
	// registrationTimeout allows for a kubelet that is still starting.
	registrationTimeout = time.Minute
	// rivalInterval is how soon another driver of the same name is noticed.
	rivalInterval = time.Second
)

// serveKubelet keeps the plugin registered until the agent stops. It yields to
// another driver of the same name, because the kubelet uses the one that
// registered last.
func (vs *volumes) serveKubelet() {
	for ctx := vs.ctx; ctx.Err() == nil; {
		err := vs.serveKubeletOnce()
		if ctx.Err() == nil {
			vs.s.problems.set("csi", problem.New(problem.WorkloadIdentity,
				"pods cannot mount volumes of the CSI driver %s: %v", vs.s.cfg.CSI.Driver, err))
			wait.Sleep(ctx, listenRetry)
		}
	}
}

func (vs *volumes) serveKubeletOnce() error {
	cfg := vs.s.cfg.CSI
	if err := cfg.checkNoRival(); err != nil {
		return err
	}
	if err := os.MkdirAll(cfg.registry(), 0o750); err != nil { // The kubelet may start later.
		return err
	}
	socket := filepath.Join(cfg.registry(), pluginSocket)
	l, err := listenAt(socket, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(socket) // This deregisters the plugin.
	p := &plugin{volumes: vs, cfg: cfg}
	server := grpc.NewServer(grpc.WaitForHandlers(true))
	registration.RegisterRegistrationServer(server, p)
	csi.RegisterIdentityServer(server, p)
	csi.RegisterNodeServer(server, p)
	defer server.Stop()
	failed := make(chan error, 1)
	vs.s.tasks.Go(func() { failed <- server.Serve(l) })
	tick := time.NewTicker(rivalInterval)
	defer tick.Stop()
	for started := time.Now(); ; {
		select {
		case <-vs.ctx.Done():
			return nil
		case err := <-failed:
			return err
		case <-tick.C:
		}
		if _, err := os.Stat(socket); err != nil {
			return err
		}
		if err := cfg.checkNoRival(); err != nil {
			return err
		}
		if failure, failed := p.problem(time.Since(started)); failed {
			vs.s.problems.set("csi", failure)
		} else {
			vs.s.problems.clear("csi")
		}
	}
}

func (c CSIConfig) registry() string { return filepath.Join(c.KubeletDir, "plugins_registry") }

// checkNoRival looks for the socket of Kubernetes' node-driver-registrar.
func (c CSIConfig) checkNoRival() error {
	conn, err := net.DialTimeout("unix", filepath.Join(c.registry(), c.Driver+"-reg.sock"), time.Second)
	if err != nil {
		return nil
	}
	conn.Close()
	return fmt.Errorf("another driver of that name runs on this node; "+
		"%v with --csi-driver csi.causeway.io, or with --csi-driver none", helmvalues.Reapply())
}

// plugin implements what the kubelet calls for ephemeral inline volumes.
type plugin struct {
	registration.UnimplementedRegistrationServer
	csi.UnimplementedIdentityServer
	csi.UnimplementedNodeServer
	volumes *volumes
	cfg     CSIConfig
	// verdict is nil until the kubelet has reported the registration's result.
	verdict atomic.Pointer[registration.RegistrationStatus]
}

// problem describes why the plugin is not registered, some time after its start.
func (p *plugin) problem(age time.Duration) (_ problem.Problem, failed bool) {
	switch verdict := p.verdict.Load(); {
	case verdict == nil && age > registrationTimeout:
		return problem.New(problem.WorkloadIdentity, "the kubelet has not registered the CSI driver %s", p.cfg.Driver).
			Fix("if its root directory is not the default, ").
			WithUpgrade(helmvalues.Run("kubelet-dir", ""), " DIR"), true
	case verdict != nil && !verdict.PluginRegistered:
		return problem.New(problem.WorkloadIdentity, "the kubelet rejected the CSI driver %s: %s", p.cfg.Driver, verdict.Error), true
	}
	return problem.Problem{}, false
}

// GetInfo names no endpoint, so the kubelet uses the path at which it found the
// socket. The agent need not know that path.
func (p *plugin) GetInfo(context.Context, *registration.InfoRequest) (*registration.PluginInfo, error) {
	return &registration.PluginInfo{
		Type: registration.CSIPlugin, Name: p.cfg.Driver, SupportedVersions: []string{"1.0.0"},
	}, nil
}

func (p *plugin) NotifyRegistrationStatus(
	_ context.Context, r *registration.RegistrationStatus,
) (*registration.RegistrationStatusResponse, error) {
	p.verdict.Store(r)
	return &registration.RegistrationStatusResponse{}, nil
}

func (p *plugin) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: p.cfg.Driver, VendorVersion: "causeway"}, nil
}

func (*plugin) GetPluginCapabilities(
	context.Context, *csi.GetPluginCapabilitiesRequest,
) (*csi.GetPluginCapabilitiesResponse, error) {
	return &csi.GetPluginCapabilitiesResponse{}, nil
}

func (*plugin) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{Ready: wrapperspb.Bool(true)}, nil
}

func (p *plugin) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: p.cfg.Node}, nil
}

// NodeGetCapabilities asks for the pod's fsGroup. The kubelet passes it regardless
// of the CSIDriver's fsGroupPolicy, which is immutable before Kubernetes 1.29.
func (*plugin) NodeGetCapabilities(
	context.Context, *csi.NodeGetCapabilitiesRequest,
) (*csi.NodeGetCapabilitiesResponse, error) {
	rpc := &csi.NodeServiceCapability_RPC{Type: csi.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP}
	return &csi.NodeGetCapabilitiesResponse{
		Capabilities: []*csi.NodeServiceCapability{{Type: &csi.NodeServiceCapability_Rpc{Rpc: rpc}}},
	}, nil
}

// mountGroup returns the pod's fsGroup, or nil if it has none.
func mountGroup(r *csi.NodePublishVolumeRequest) (*int, error) {
	text := r.GetVolumeCapability().GetMount().GetVolumeMountGroup()
	if text == "" {
		return nil, nil
	}
	id, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "the pod's fsGroup %q is not a group ID", text)
	}
	return new(int(id)), nil
}

// targetPattern matches the end of a volume's path, from the pod's UID on.
var targetPattern = regexp.MustCompile(`/(([0-9A-Za-z-]+)/volumes/kubernetes\.io~csi/[0-9a-z-]+/mount)$`)

// locate translates the kubelet's path of a volume to the agent's, and returns the
// UID of the pod that owns it.
func (c CSIConfig) locate(target string) (dir, uid string, err error) {
	match := targetPattern.FindStringSubmatch(target)
	if match == nil {
		return "", "", status.Errorf(codes.InvalidArgument, "%q is not the path of a pod's CSI volume", target)
	}
	return filepath.Join(c.KubeletDir, "pods", match[1]), match[2], nil
}

// NodePublishVolume's errors become the pod's FailedMount Events.
func (p *plugin) NodePublishVolume(
	ctx context.Context, r *csi.NodePublishVolumeRequest,
) (*csi.NodePublishVolumeResponse, error) {
	dir, uid, err := p.cfg.locate(r.TargetPath)
	if err != nil {
		return nil, err
	}
	attribute := func(name string) string { return r.VolumeContext["csi.storage.k8s.io/"+name] }
	subject := svid.Pod{Namespace: attribute("pod.namespace"), Name: attribute("pod.name"), UID: attribute("pod.uid")}
	switch {
	// Without podInfoOnMount, the pod's author chooses the attributes, but not
	// the path. The controller checks the name against the UID.
	case subject.UID != uid || subject.Namespace == "" || subject.Name == "":
		return nil, status.Errorf(codes.InvalidArgument,
			"the kubelet did not identify the pod: the CSIDriver %s must have podInfoOnMount: true", p.cfg.Driver)
	case attribute("ephemeral") != "true":
		return nil, status.Error(codes.InvalidArgument, "only ephemeral inline volumes are supported")
	case !r.Readonly:
		return nil, status.Error(codes.InvalidArgument, "the volume must have csi.readOnly: true")
	}
	group, err := mountGroup(r)
	if err != nil {
		return nil, err
	}
	if err := p.volumes.publish(ctx, dir, subject, group); err != nil {
		// This code tells the kubelet that nothing is mounted.
		return nil, status.Errorf(codes.FailedPrecondition, "Causeway cannot provide the pod's SVID: %v", err)
	}
	return &csi.NodePublishVolumeResponse{}, nil
}

func (p *plugin) NodeUnpublishVolume(
	_ context.Context, r *csi.NodeUnpublishVolumeRequest,
) (*csi.NodeUnpublishVolumeResponse, error) {
	dir, _, err := p.cfg.locate(r.TargetPath)
	if err != nil {
		return nil, err
	}
	if err := p.volumes.unpublish(dir); err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	return &csi.NodeUnpublishVolumeResponse{}, nil
}
