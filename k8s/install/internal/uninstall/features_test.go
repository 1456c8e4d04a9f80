package uninstall

import (
	"testing"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/sample"
)

func TestUpgradeRemovesTheUIAndHubbleService(t *testing.T) {
	without := sample.Minimal()
	with := sample.Minimal()
	sample.WithUI(&with)
	gone, err := obsoleteObjects(with, without)
	all, _ := chart.Objects(with)
	rest, _ := chart.Objects(without)
	if err != nil || len(gone) == 0 || len(gone) != len(all)-len(rest) {
		t.Errorf("of %d added objects, an upgrade removes %v (%v)", len(all)-len(rest), gone, err)
	}
}
