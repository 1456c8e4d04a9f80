package kvstore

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
)

const (
	// inspectInterval is the time between two looks at the members, and
	// inspectAgain that after one that none has answered.
	inspectInterval = 5 * time.Minute
	inspectAgain    = 5 * time.Second
	// inspectSilent is the time between two looks while a member does not answer.
	inspectSilent = 30 * time.Second
	// inspectTimeout bounds the wait for a member, which may be away.
	inspectTimeout = 2 * time.Second
	// fullFrom is the share of its quota, in percent, from which a store is said to fill up.
	fullFrom = 80
	// uncompacted is how many revisions a store has before it is looked whether
	// anybody compacts it: two weeks of a cluster in which nothing happens.
	uncompacted = 200_000
)

// member is what a member of a store says of itself.
type member struct {
	endpoint string
	status   *pb.StatusResponse
}

// members asks every member that can be found, those at the endpoints and
// those that they name, and returns the answers. One that is away serves nobody.
func members(ctx context.Context, client *clientv3.Client, endpoints []string) ([]member, error) {
	found, err := askMembers(ctx, client, endpoints)
	if len(found) == 0 {
		return nil, err
	}
	lctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	list, err := pb.NewClusterClient(client.ActiveConnection()).MemberList(lctx, &pb.MemberListRequest{})
	if err != nil {
		return found, nil // those that are configured must do
	}
	var others []string
	for _, m := range list.GetMembers() {
		known := func(f member) bool { return f.status.GetHeader().GetMemberId() == m.GetID() }
		if slices.ContainsFunc(found, known) {
			continue
		}
		for _, url := range m.GetClientURLs() {
			if !slices.Contains(endpoints, url) && strings.HasPrefix(url, "https://") == strings.HasPrefix(endpoints[0], "https://") {
				others = append(others, url)
			}
		}
	}
	more, _ := askMembers(ctx, client, others)
	for _, m := range more {
		// What a member names may lead to somebody else's from here, such as localhost.
		if m.status.GetHeader().GetClusterId() == found[0].status.GetHeader().GetClusterId() {
			found = append(found, m)
		}
	}
	return found, nil
}

// askMembers asks all endpoints at the same time. The error is that of one that did not answer.
func askMembers(ctx context.Context, client *clientv3.Client, endpoints []string) (found []member, err error) {
	ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	answers, failed := make([]*pb.StatusResponse, len(endpoints)), make([]error, len(endpoints))
	var asked sync.WaitGroup
	for i, endpoint := range endpoints {
		asked.Go(func() {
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
			answers[i], failed[i] = withNewestUsers(ctx, func() (*pb.StatusResponse, error) { return maintenance.Status(ctx, &pb.StatusRequest{}) })
		})
	}
	asked.Wait()
	for i, answer := range answers {
		if failed[i] != nil {
			err = failed[i]
			continue
		}
		found = append(found, member{endpoints[i], answer})
	}
	return found, err
}

// checkVersions returns ErrUnsafe if any member is of a version that must not be used.
func checkVersions(all []member) error {
	for _, m := range all {
		if err := checkVersion(m.status.GetVersion()); err != nil {
			return fmt.Errorf("%s: %w", m.endpoint, err)
		}
	}
	return nil
}

// inspect looks at the members now and then, until ctx ends.
func (e *etcd) inspect(ctx context.Context) {
	var silent []string
	for pause := time.Duration(0); e.awaitInspection(ctx, pause); {
		endpoints := *e.endpoints.Load()
		all, err := members(ctx, e.client, endpoints)
		if err != nil {
			pause = inspectAgain
			continue
		}
		findings, before := e.findings(ctx, all), silent
		silent = silentOf(endpoints, all)
		e.contact.inspected(findings, stillSilent(endpoints, silent, before), len(endpoints), len(silent))
		e.contact.noteSpace(space(all))
		pause = inspectInterval + rand.N(inspectInterval/5) // not all agents at once
		// Members clear alarms themselves, and status should follow soon.
		if len(silent) > 0 || corruption(all) != "" || slices.ContainsFunc(all, func(m member) bool { return m.room() != "" }) {
			pause = inspectSilent + rand.N(inspectSilent/5)
		}
	}
}

// awaitInspection waits for pause, or less if a write finds etcd full. It
// returns false if ctx ended.
func (e *etcd) awaitInspection(ctx context.Context, pause time.Duration) bool {
	least := min(pause, inspectAgain)
	if !sleep(ctx, least) {
		return false
	}
	timer := time.NewTimer(pause - least)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
	case <-e.full:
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

// silentOf returns the endpoints that did not answer. What members name
// themselves does not count: it may be for others than us.
func silentOf(endpoints []string, all []member) []string {
	return slices.DeleteFunc(slices.Clone(endpoints), func(endpoint string) bool {
		return slices.ContainsFunc(all, func(m member) bool { return m.endpoint == endpoint })
	})
}

// stillSilent says which endpoints did not answer at two looks in a row: a
// member that is only started anew is back by then.
func stillSilent(endpoints, silent, before []string) string {
	still := slices.DeleteFunc(slices.Clone(silent), func(endpoint string) bool { return !slices.Contains(before, endpoint) })
	if len(still) == 0 {
		return ""
	}
	return fmt.Sprintf("%d of %d etcd members respond, but not %s: restart the missing members before etcd loses quorum",
		len(endpoints)-len(still), len(endpoints), strings.Join(still, ", "))
}

// findings are what people have to do something about, a sentence each.
func (e *etcd) findings(ctx context.Context, all []member) (findings []string) {
	if err := checkVersions(all); err != nil {
		findings = append(findings, err.Error())
	}
	if finding := corruption(all); finding != "" {
		findings = append(findings, finding)
	}
	for _, m := range all {
		if finding := m.room(); finding != "" {
			findings = append(findings, finding)
			break
		}
	}
	if revision := all[0].status.GetHeader().GetRevision(); revision > uncompacted && e.neverCompacted(ctx) {
		findings = append(findings, fmt.Sprintf("etcd has not been compacted for %d revisions and will reject all writes once it is full: start its members with --auto-compaction-retention=1h", revision))
	}
	return findings
}

// room describes a database that is full or nearly so, or returns "".
func (m member) room() string {
	// The quota limits the file's size, free pages included.
	used, quota := m.status.GetDbSizeInUse(), m.status.GetDbSizeQuota()
	size := max(m.status.GetDbSize(), used)
	const remedy = "clustermesh kvstore reclaims space automatically; if this persists, delete unused services and policies, " +
		"or restart the members with a larger volume or --quota-backend-bytes. For an external etcd, run etcdctl compact, defrag and alarm disarm"
	switch {
	case m.alarm(pb.AlarmType_NOSPACE) != "":
		return fmt.Sprintf("%s is full, with %d MB in use, and rejects all writes: %s", m.endpoint, used>>20, remedy)
	case quota > 0 && size > quota/100*fullFrom: // etcd 3.5 does not tell its quota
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
			return problem + "stop " + m.endpoint + ", empty its data directory and start it again. For an external etcd, replace that member and run etcdctl alarm disarm"
		}
	}
	return problem + "empty the data directory of the member that the leader's log names, or of all members if it names none"
}

// neverCompacted tells whether the store still has its first revision.
func (e *etcd) neverCompacted(ctx context.Context) bool {
	ctx, cancel := e.request(ctx)
	defer cancel()
	_, err := e.client.Get(ctx, Prefix, clientv3.WithCountOnly(), clientv3.WithRev(1))
	return err == nil // and not rpctypes.ErrCompacted
}
