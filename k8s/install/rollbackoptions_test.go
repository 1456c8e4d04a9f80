package install

import "testing"

func TestRollbackNamesOptionsThatTheOldCLICannotRead(t *testing.T) {
	o := Options{
		ControllerReplicas: 1, AgentUpdateStrategy: ParseUpdateStrategy("3"),
		Agent:      Workload{PodLabels: map[string]string{"team": "net"}},
		Controller: Workload{PodAnnotations: map[string]string{"team": "net"}},
		Etcd:       Workload{PriorityClassName: "high"},
	}
	const want = "--agent-update-strategy, --controller-replicas, --agent-pod-labels, " +
		"--controller-pod-annotations, --etcd-priority-class"
	if lost := o.rollbackLosses(); len(lost) != 1 || lost.Fatal() || lost[0].UsedBy() != want {
		t.Errorf("got %+v, want one loss that is not fatal, for %s", lost, want)
	}
	o.Release = "causeway"
	if lost := o.rollbackLosses(); len(lost) > 0 {
		t.Errorf("Helm resets the options itself, but got %+v", lost)
	}
	reset := Options{AgentUpdateStrategy: ParseUpdateStrategy("10%")}
	if lost := reset.rollbackLosses(); len(lost) > 0 {
		t.Errorf("the defaults are reported: %+v", lost)
	}
}
