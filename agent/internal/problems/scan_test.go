package problems

import (
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/problem"
	"causeway/lb"
	"causeway/observe/api"
)

func TestStatusDoesNotWaitForASlowScan(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const cost = time.Second
		tables := tabletest.New(t)
		for i := range scanAlwaysUpTo + 1 {
			tabletest.Put(t, tables, tables.Services, lb.Service{Cluster: "east", Name: lb.Name{Namespace: "shop", Name: strconv.Itoa(i)}})
		}

		var broken atomic.Bool
		var runs atomic.Int64
		section := scanning(tables, func(*api.Status) (found problem.List) {
			if broken.Load() {
				found = append(found, problem.New(problem.Mismatch, "it differs"))
			}
			runs.Add(1)
			time.Sleep(cost)
			return found
		})

		broken.Store(true)
		if len(section(&api.Status{})) != 1 {
			t.Fatal("the first status lacks the problem")
		}

		broken.Store(false)
		repaired := time.Now()
		for found := true; found; time.Sleep(100 * time.Millisecond) {
			asked := time.Now()
			found = len(section(&api.Status{})) > 0
			if took := time.Since(asked); took > scanWait {
				t.Fatalf("a status took %s", took)
			}
		}
		if took := time.Since(repaired); took > (scanRest+2)*cost || runs.Load() != 2 {
			t.Errorf("the repair showed after %s and %d scans", took, runs.Load())
		}

		// An old result is no answer.
		broken.Store(true)
		time.Sleep(maxScanAge)
		if len(section(&api.Status{})) != 1 {
			t.Error("after a pause, the status lacks a new problem")
		}
	})
}
