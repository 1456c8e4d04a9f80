package install

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/rest"

	"causeway/internal/version"
	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
	"causeway/observe/api"
)

const unsupportedVersion = "0.0.9"

// installation is what the version checks read.
type installation struct {
	installer string
	helm      bool
	// pods replaces the one ready pod of this version that each component has.
	pods map[string][]corev1.Pod
}

func podWith(spec corev1.PodSpec, ready corev1.ConditionStatus) corev1.Pod {
	conditions := []corev1.PodCondition{{Type: corev1.PodReady, Status: ready}}
	return corev1.Pod{Spec: spec, Status: corev1.PodStatus{Conditions: conditions}}
}

func currentPod(t *testing.T, component string) corev1.Pod {
	return podWith(podOf(t, sample.Minimal(), component).Spec, corev1.ConditionTrue)
}

func unsupportedPod(ready corev1.ConditionStatus) corev1.Pod {
	return podWith(corev1.PodSpec{Containers: []corev1.Container{{}}}, ready)
}

// serve fails the test on a write.
func (in installation) serve(t *testing.T) *Cluster {
	agents := appsv1.DaemonSet{APIVersion: "apps/v1", Kind: "DaemonSet"}
	agents.Namespace = DefaultNamespace
	agents.Annotations = map[string]string{annotationInstaller: in.installer}
	if in.helm {
		agents.Annotations[annotationHelmRelease] = "causeway"
	}

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			t.Errorf("got %s %s", r.Method, r.URL)
		}
		w.Header().Set("Content-Type", "application/json")
		switch path.Base(r.URL.Path) {
		case AgentName:
			w.Write([]byte(jsontree.Text(agents)))
		case "pods":
			w.Write([]byte(jsontree.Text(in.list(t, r.URL.Query().Get("labelSelector")))))
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(server.Close)

	c, err := Open(&rest.Config{Host: server.URL})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func (in installation) list(t *testing.T, selector string) corev1.PodList {
	list := corev1.PodList{APIVersion: "v1", Kind: "PodList"}
	for component := range templateMarks {
		if selector != naming.SelectorText(component) {
			continue
		}
		pods, replaced := in.pods[component]
		if !replaced {
			pods = []corev1.Pod{currentPod(t, component)}
		}
		list.Items = pods
	}
	return list
}

func withPods(component string, pods ...corev1.Pod) installation {
	return installation{helm: true, pods: map[string][]corev1.Pod{component: pods}}
}

func wantVersionRejected(t *testing.T, name string, err error, rejected bool) {
	t.Helper()
	if (err != nil) != rejected {
		t.Errorf("%s: got %v, want a rejection: %t", name, err, rejected)
	} else if rejected && !strings.Contains(err.Error(), "install "+version.Previous+" there first") {
		t.Errorf("%s: %q does not say what to install", name, err)
	}
}

func TestVersionOfObjects(t *testing.T) {
	old := unsupportedPod(corev1.ConditionTrue)
	stopped := unsupportedPod(corev1.ConditionFalse)
	controller := currentPod(t, naming.ControllerComponent)
	for name, c := range map[string]struct {
		installation
		rejected bool
	}{
		"the previous CLI":                   {installation{installer: version.Previous}, false},
		"a manifest that kubectl applied":    {installation{}, false},
		"an unverified image":                {installation{installer: UnknownVersion}, false},
		"a release":                          {installation{helm: true}, false},
		"a handover, then helm upgrade":      {installation{helm: true, installer: unsupportedVersion}, false},
		"a release without pods yet":         {withPods(naming.ControllerComponent), false},
		"an old pod on a dead node":          {withPods(naming.ControllerComponent, stopped, controller), false},
		"an old image, or a rollback to one": {installation{installer: unsupportedVersion}, true},
		"an old controller":                  {withPods(naming.ControllerComponent, old), true},
		"an old controller that is down":     {withPods(naming.ControllerComponent, stopped), true},
		"an unfinished upgrade":              {withPods(naming.ControllerComponent, controller, old), true},
		"an old agent":                       {withPods(naming.AgentComponent, old), true},
		"an old member of etcd":              {withPods(naming.StoreComponent, currentPod(t, naming.StoreComponent), old), true},
	} {
		wantVersionRejected(t, name, c.serve(t).CheckVersion(t.Context(), DefaultNamespace), c.rejected)
	}

	wantVersionRejected(t, "no agents", clusterOf(t, nil).CheckVersion(t.Context(), DefaultNamespace), false)
}

func TestVersionOfAgents(t *testing.T) {
	runs := func(v string, behind ...api.Behind) *api.Status {
		return &api.Status{Cluster: "east", Version: v, Behind: behind}
	}
	oldNodeOf := func(cluster string) api.Behind {
		return api.Behind{Cluster: cluster, Version: unsupportedVersion, Nodes: []string{"node2"}}
	}
	for name, c := range map[string]struct {
		installer string
		status    *api.Status
		// skippable means that skipChecks lifts the rejection.
		rejected, skippable bool
	}{
		"the previous version":       {version.Previous, runs(version.Previous), false, false},
		"a tag that has moved on":    {unsupportedVersion, runs(version.Previous), false, false},
		"an old peer":                {version.Previous, runs(version.Previous, oldNodeOf("west")), false, false},
		"agents that are down":       {version.Previous, nil, false, false},
		"a failed rollback":          {UnknownVersion, nil, false, false},
		"an upgrade to an old image": {version.Development, runs(unsupportedVersion), false, false},
		"old agents":                 {"", runs(unsupportedVersion), true, false},
		"a wrong annotation":         {version.Previous, runs(unsupportedVersion), true, false},
		"an unfinished upgrade":      {version.Previous, runs(version.Previous, oldNodeOf("east")), true, true},
		"old agents that are down":   {unsupportedVersion, nil, true, true},
	} {
		cluster := installation{installer: c.installer}.serve(t)
		ask := func(context.Context) (*api.Status, error) {
			if c.status == nil {
				return nil, errors.New("no agent is ready")
			}
			return c.status, nil
		}

		err := cluster.CheckAgentVersions(t.Context(), DefaultNamespace, ask, false)
		wantVersionRejected(t, name, err, c.rejected)
		err = cluster.CheckAgentVersions(t.Context(), DefaultNamespace, ask, true)
		wantVersionRejected(t, name+", without the checks", err, c.rejected && !c.skippable)
	}
}

func TestSetupRejectsAnOldReleaseBeforeAnyChange(t *testing.T) {
	cluster := withPods(naming.ControllerComponent, unsupportedPod(corev1.ConditionTrue)).serve(t)
	err := cluster.Prepare(t.Context(), Preparation{
		Namespace: DefaultNamespace, ClusterName: "east", Release: "causeway",
		Values: "{clusterName: east, setup: {check: false}}",
	}, func(s progress.Step) { t.Errorf("got the step %+v", s) })

	wantVersionRejected(t, "the setup Job", err, true)
	if !errors.Is(err, ErrRejected) {
		t.Errorf("the Job would retry after %v", err)
	}
}
