package saveddata

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"

	"causeway/internal/problem"
	"causeway/observe/api"
)

// dataProblems are the problems that unusable data would cause. The absent peers and
// the drains cause others.
var dataProblems = []string{
	problem.Etcd, problem.Rejected, problem.Import, problem.UnknownField, problem.AliasConflict,
	problem.NotApplied, problem.Datapath, problem.Policy,
	problem.Gateway, problem.WorkloadIdentity, problem.StateDir,
}

// rejection matches what the agent and the CA holder log about data that they cannot use.
var rejection = regexp.MustCompile(`(?im)^.*level=(WARN|ERROR).*(damaged|corrupt|reject|invalid|decode|discard|ignor).*$`)

// wantNothingRejected checks the status and the logs.
func (c cluster) wantNothingRejected(expectedProblems ...string) {
	c.Helper()
	c.await(func() (failed error) {
		var status api.Status
		if err := c.list("status", &status); err != nil {
			return err
		}

		for _, refusal := range status.Refusals {
			failed = errors.Join(failed, fmt.Errorf("status reports a rejected entry: %+v", refusal))
		}
		for _, p := range status.ProblemDetails {
			if slices.Contains(dataProblems, p.ID) && !slices.Contains(expectedProblems, p.ID) {
				failed = errors.Join(failed, fmt.Errorf("status reports %s: %s", p.ID, p.Message))
			}
		}
		for _, store := range status.Stores {
			if store.Local && !store.Synced && !slices.Contains(expectedProblems, problem.Etcd) {
				failed = errors.Join(failed, errors.New("the agent has not synced with its etcd"))
			}
		}
		return failed
	})

	for _, name := range []string{"kvstore/kvstore.log", Node + "/agent.log"} {
		log, err := os.ReadFile(c.path(name))
		check(c.T, err)
		for _, line := range rejection.FindAll(log, -1) {
			c.Errorf("%s: %s", name, line)
		}
	}
}
