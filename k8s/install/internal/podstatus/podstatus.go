// Package podstatus explains from pods and Events why a workload is not ready,
// and what to do about it. It does no I/O.
package podstatus

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/internal/exitmarks"
	"causeway/internal/helmvalues"
	"causeway/internal/phrase"
	"causeway/k8s/install/internal/naming"
)

const (
	// maxReasons limits the reasons shown at once. Even many failing pods have
	// few distinct reasons.
	maxReasons = 3
	// maxReasonLength is in bytes. A longer message keeps its end, which is the
	// most specific part.
	maxReasonLength = 300
	// ReasonNeverPull is the kubelet's reason for a missing image that it may not pull.
	ReasonNeverPull = "ErrImageNeverPull"
	// slowPrepare is how long the agents' init container may run without comment.
	slowPrepare = 15 * time.Second
)

// Warnings holds the messages of warning Events, by the kind and name of the
// object that failed to be created or started.
type Warnings map[string]string

// LatestWarnings returns the latest warning for each object. It sorts events.
func LatestWarnings(events []corev1.Event) Warnings {
	when := func(e corev1.Event) time.Time { return cmp.Or(e.LastTimestamp.Time, e.EventTime.Time) }
	slices.SortStableFunc(events, func(a, b corev1.Event) int { return when(a).Compare(when(b)) })
	w := Warnings{}
	for _, e := range events {
		if slices.Contains([]string{"FailedCreate", "FailedMount", "FailedCreatePodSandBox", "NetworkNotReady"}, e.Reason) {
			w[e.InvolvedObject.Kind+"/"+e.InvolvedObject.Name] = Tail(e.Message) + remedyFor(e.Message)
		}
		// The probes of the controller and the agents print what they are waiting for.
		name := e.InvolvedObject.Name
		if e.Reason == "Unhealthy" && (strings.HasPrefix(name, naming.Controller) ||
			(strings.HasPrefix(name, naming.Agent) && strings.Contains(e.Message, exitmarks.AgentFailed))) {
			w["Probe/"+e.InvolvedObject.Name] = Tail(strings.TrimSpace(e.Message))
		}
	}
	return w
}

// Reasons explains why pods are not ready, in sorted items such as "node1:
// etcd: CrashLoopBackOff: exit code 1: error: …". It returns "" if all pods are
// ready or have only just started.
func Reasons(pods []corev1.Pod, w Warnings) string {
	var all []string
	for i := range pods {
		why := Reason(&pods[i], w["Pod/"+pods[i].Name])
		if why == "" &&
			slices.ContainsFunc(pods[i].Status.ContainerStatuses,
				func(s corev1.ContainerStatus) bool { return !s.Ready }) {
			why = w["Probe/"+pods[i].Name]
		}
		if why != "" {
			all = append(all, cmp.Or(pods[i].Spec.NodeName, pods[i].Name)+": "+why)
		}
	}
	slices.Sort(all)
	return strings.Join(phrase.Shorten(all, maxReasons, "and %d more"), "; ")
}

// Reason explains why a pod is not ready. warning is the kubelet's latest Event
// for it.
func Reason(p *corev1.Pod, warning string) string {
	if p.DeletionTimestamp != nil {
		return "it is terminating"
	}
	for _, c := range p.Status.Conditions {
		switch {
		case c.Type == corev1.PodReady && c.Status == corev1.ConditionTrue:
			return ""
		case c.Type == corev1.PodScheduled && c.Status == corev1.ConditionFalse:
			return "it cannot be scheduled: " + c.Message
		}
	}
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		if why := ContainerReason(&s); why != "" {
			// With an external cloud provider, the kubelet leaves the node's IP to
			// a controller that may itself be waiting for the pod network.
			if p.Spec.HostNetwork && p.Status.HostIP == "" && p.Status.PodIP == "" {
				why += " (the node has no IP yet: " +
					"set the kubelet's --node-ip, or run the cloud controller in the host network)"
			}
			return s.Name + ": " + why
		}
		if r := s.State.Running; r != nil && s.Name == naming.PrepareContainer && time.Since(r.StartedAt.Time) > slowPrepare {
			return fmt.Sprintf("%s: still running; in chained mode it waits for the primary CNI plugin's "+
				"configuration: check that plugin and %s", s.Name, helmvalues.Name("cni-conf-dir"))
		}
		if s.State.Running != nil || s.State.Terminated != nil {
			warning = "" // the warning is outdated
		}
	}
	return warning
}

// ContainerReason explains why a container is not running, including its last
// exit, if any.
func ContainerReason(s *corev1.ContainerStatus) string {
	w := s.State.Waiting
	ended := cmp.Or(s.State.Terminated, s.LastTerminationState.Terminated)
	switch {
	case ended != nil && ended.ExitCode != 0 && !s.Ready:
		why := fmt.Sprintf("exit code %d", ended.ExitCode)
		if text := strings.TrimSpace(ended.Message); text != "" {
			why += ": " + Tail(text) + remedyFor(text)
		}
		return why
	case w != nil && w.Reason == ReasonNeverPull:
		return fmt.Sprintf("the image %s is neither published nor on the node: push one with go tool task image, "+
			"and set %s", s.Image, helmvalues.Name("image"))
	case w != nil && w.Reason != "ContainerCreating" && w.Reason != "PodInitializing":
		return strings.TrimSuffix(w.Reason+": "+Tail(w.Message), ": ") + remedyFor(w.Message)
	}
	return ""
}

// Tail returns the last line of a text, or the end of it.
func Tail(text string) string {
	text = text[strings.LastIndexByte(text, '\n')+1:]
	if len(text) > maxReasonLength {
		text = "…" + strings.ToValidUTF8(text[len(text)-maxReasonLength:], "")
	}
	return text
}
