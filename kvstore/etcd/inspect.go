package etcd

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/internal/protocol"
)

const (
	// inspectInterval is the time between inspections of the members, and
	// inspectRetry the time after one to which no member responded.
	inspectInterval = 5 * time.Minute
	inspectRetry    = 5 * time.Second
	// inspectDegraded is the interval while a member is unresponsive, corrupt
	// or low on space.
	inspectDegraded = 30 * time.Second
	// inspectTimeout limits the wait for one member.
	inspectTimeout = 2 * time.Second
	// compactionCheckRevision is the revision from which a lack of compaction is
	// reported. An idle cluster reaches it in two weeks.
	compactionCheckRevision = 200_000
)

// member is an etcd member's status response.
type member struct {
	endpoint string
	status   *pb.StatusResponse
}

// members returns the status of the members at the endpoints, and of those in their
// member list. It omits unreachable members, which serve no client either.
func members(ctx context.Context, client *clientv3.Client, endpoints []string) ([]member, error) {
	found, err := queryMembers(ctx, client, endpoints)
	if len(found) == 0 {
		return nil, err
	}
	lctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	list, err := pb.NewClusterClient(client.ActiveConnection()).MemberList(lctx, &pb.MemberListRequest{})
	if err != nil {
		return found, nil // fall back to the configured endpoints
	}
	var others []string
	for _, m := range list.GetMembers() {
		known := func(f member) bool { return f.status.GetHeader().GetMemberId() == m.GetID() }
		if slices.ContainsFunc(found, known) {
			continue
		}
		for _, url := range m.GetClientURLs() {
			sameScheme := strings.HasPrefix(url, "https://") == strings.HasPrefix(endpoints[0], "https://")
			if sameScheme && !slices.Contains(endpoints, url) {
				others = append(others, url)
			}
		}
	}
	more, _ := queryMembers(ctx, client, others)
	for _, m := range more {
		// From here, an advertised URL such as localhost may reach another etcd.
		if m.status.GetHeader().GetClusterId() == found[0].status.GetHeader().GetClusterId() {
			found = append(found, m)
		}
	}
	return found, nil
}

// queryMembers queries all endpoints concurrently. The error is from one that
// failed.
func queryMembers(ctx context.Context, client *clientv3.Client, endpoints []string) (found []member, err error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	statuses := make([]*pb.StatusResponse, len(endpoints))
	failed := make([]error, len(endpoints))
	var queries sync.WaitGroup
	for i, endpoint := range endpoints {
		queries.Go(func() {
			conn := client.ActiveConnection()
			if !slices.Equal(client.Endpoints(), []string{endpoint}) {
				own, err := client.Dial(endpoint)
				if err != nil {
					failed[i] = err
					return
				}
				defer func() { _ = own.Close() }()
				conn = own
			}
			maintenance := pb.NewMaintenanceClient(conn)
			statuses[i], failed[i] = retryOnAuthChange(ctx, func() (*pb.StatusResponse, error) {
				return maintenance.Status(ctx, &pb.StatusRequest{})
			})
		})
	}
	queries.Wait()
	for i, status := range statuses {
		if failed[i] != nil {
			err = failed[i]
			continue
		}
		found = append(found, member{endpoints[i], status})
	}
	return found, err
}

// checkVersions returns ErrUnsafe if any member runs an unsupported version.
func checkVersions(all []member) error {
	for _, m := range all {
		if err := checkVersion(m.status.GetVersion()); err != nil {
			return fmt.Errorf("%s: %w", m.endpoint, err)
		}
	}
	return nil
}

// inspect inspects the members periodically until ctx ends.
func (e *etcd) inspect(ctx context.Context) {
	var silent []string
	for pause := time.Duration(0); e.awaitInspection(ctx, pause); {
		if e.elastic {
			e.followMembers(ctx)
		}
		endpoints := *e.endpoints.Load()
		all, err := members(ctx, e.client, endpoints)
		if err != nil {
			pause = inspectRetry
			continue
		}
		findings := e.findings(ctx, all)
		before := silent
		silent = silentOf(endpoints, all)
		e.tracker.recordInspection(findings, stillSilent(endpoints, silent, before), len(endpoints), len(silent))
		e.tracker.recordSpace(space(all))
		pause = inspectInterval + rand.N(inspectInterval/5) // not all agents at once
		// Members clear alarms themselves, and status should follow soon.
		lowOnSpace := slices.ContainsFunc(all, func(m member) bool { return m.spaceFinding() != "" })
		if len(silent) > 0 || corruption(all) != "" || lowOnSpace || (e.elastic && !e.nodeCount.large()) {
			pause = inspectDegraded + rand.N(inspectDegraded/5)
		}
	}
}

// followMembers makes the voters' URLs the endpoints that Status reports.
func (e *etcd) followMembers(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	list, _ := e.client.MemberList(ctx, clientv3.WithSerializable())
	if list == nil {
		return // the last ones stand
	}
	var voters []string
	for _, m := range list.Members {
		if !m.IsLearner && len(m.ClientURLs) > 0 {
			voters = append(voters, m.ClientURLs[0])
		}
	}
	slices.Sort(voters)
	if len(voters) > 0 {
		e.endpoints.Store(&voters)
	}
}

// awaitInspection waits for pause, or less if a write finds etcd full. It
// returns false if ctx ended.
func (e *etcd) awaitInspection(ctx context.Context, pause time.Duration) bool {
	least := min(pause, inspectRetry)
	if !wait.Sleep(ctx, least) {
		return false
	}
	timer := time.NewTimer(pause - least)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
	case <-e.inspectNow:
	}
	return true
}

// space returns Status.Space.
func space(all []member) (used float64) {
	for _, m := range all {
		if m.alarm(pb.AlarmType_NOSPACE) != "" {
			return 1
		}
		if quota := m.status.GetDbSizeQuota(); quota > 0 {
			used = max(used, float64(max(m.status.GetDbSize(), m.status.GetDbSizeInUse()))/float64(quota))
		}
	}
	return min(used, 1)
}

// silentOf returns the configured endpoints that did not respond. Advertised URLs do
// not count, because they may be meant for other clients.
func silentOf(endpoints []string, all []member) []string {
	return slices.DeleteFunc(slices.Clone(endpoints), func(endpoint string) bool {
		return slices.ContainsFunc(all, func(m member) bool { return m.endpoint == endpoint })
	})
}

// stillSilent describes the endpoints that failed two inspections in a row. A member
// that only restarts is back by the second.
func stillSilent(endpoints, silent, before []string) string {
	still := slices.DeleteFunc(slices.Clone(silent), func(endpoint string) bool {
		return !slices.Contains(before, endpoint)
	})
	if len(still) == 0 {
		return ""
	}
	return fmt.Sprintf("%d of %d etcd members respond, but not %s: "+
		"restart the missing members before etcd loses quorum",
		len(endpoints)-len(still), len(endpoints), strings.Join(still, ", "))
}

// findings returns the problems that need an operator, one sentence each.
func (e *etcd) findings(ctx context.Context, all []member) (findings []string) {
	if err := checkVersions(all); err != nil {
		findings = append(findings, err.Error())
	}
	if finding := corruption(all); finding != "" {
		findings = append(findings, finding)
	}
	for _, m := range all {
		if finding := m.spaceFinding(); finding != "" {
			findings = append(findings, finding)
			break
		}
	}
	revision := all[0].status.GetHeader().GetRevision()
	if revision > compactionCheckRevision && e.neverCompacted(ctx) {
		findings = append(findings, fmt.Sprintf("etcd has not been compacted for %d revisions "+
			"and will reject all writes once it is full: start its members with --auto-compaction-retention=1h",
			revision))
	}
	return findings
}

// spaceFinding describes a database that is full or nearly so, or returns "".
func (m member) spaceFinding() string {
	// The quota limits the file's size, free pages included.
	used := m.status.GetDbSizeInUse()
	quota := m.status.GetDbSizeQuota()
	size := max(m.status.GetDbSize(), used)
	const remedy = "clustermesh kvstore reclaims space automatically; if this persists, " +
		"delete unused services and policies, " +
		"or restart the members with a larger volume or --quota-backend-bytes. " +
		"For an external etcd, run etcdctl compact, defrag and alarm disarm"
	switch {
	case m.alarm(pb.AlarmType_NOSPACE) != "":
		return fmt.Sprintf("%s is full, with %d MB in use, and rejects all writes: %s", m.endpoint, used>>20, remedy)
	case quota > 0 && size > quota/100*protocol.NearlyFullPercent: // etcd 3.5 does not report its quota
		return fmt.Sprintf("%s uses %d MB of its %d MB quota: %s", m.endpoint, size>>20, quota>>20, remedy)
	}
	return ""
}

// alarm returns etcd's text for an active alarm of a type, or "".
func (m member) alarm(kind pb.AlarmType) string {
	for _, text := range m.status.GetErrors() {
		if strings.Contains(text, kind.String()) {
			return text
		}
	}
	return ""
}

// corruption describes a CORRUPT alarm, or returns "".
func corruption(all []member) string {
	i := slices.IndexFunc(all, func(m member) bool { return m.alarm(pb.AlarmType_CORRUPT) != "" })
	if i < 0 {
		return ""
	}
	alarm := all[i].alarm(pb.AlarmType_CORRUPT)
	const problem = "etcd rejects requests because its members hold different data: "
	for _, m := range all {
		if strings.Contains(alarm, strconv.FormatUint(m.status.GetHeader().GetMemberId(), 10)) {
			return problem + "stop " + m.endpoint + ", empty its data directory and start it again. " +
				"For an external etcd, replace that member and run etcdctl alarm disarm"
		}
	}
	return problem + "empty the data directory of the member that the leader's log names, " +
		"or of all members if it names none"
}

// neverCompacted reports whether etcd still has its first revision.
func (e *etcd) neverCompacted(ctx context.Context) bool {
	ctx, cancel := e.request(ctx)
	defer cancel()
	_, err := e.client.Get(ctx, kvstore.Prefix, clientv3.WithCountOnly(), clientv3.WithRev(1))
	return err == nil // and not rpctypes.ErrCompacted
}
