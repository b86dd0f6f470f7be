package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

const (
	// keptTooLong is the age at which old revisions show that nothing compacts etcd. The
	// etcd manual uses a retention of one hour as its example.
	keptTooLong = 3 * time.Hour
	// keptTooMany avoids the warning for an etcd with hardly any writes.
	keptTooMany = 1000
)

// history is what the leader knows about the age of etcd's revisions. Only the goroutine
// that calls Maintain uses it.
type history struct {
	compactAfter time.Duration // 0 if etcd is left to compact itself
	onlyAlone    bool          // immutable
	moments      []moment      // oldest first
	warned       bool          // the warning about missing compaction has been logged
}

// moment records which revision was the newest at a given time.
type moment struct {
	at       time.Time
	revision int64
}

// note adds a moment and returns the newest revision that is at least as old as age, or
// zero. It drops older moments.
func (h *history) note(now moment, age time.Duration) int64 {
	h.moments = append(h.moments, now)
	old := -1
	for i, m := range h.moments {
		if now.at.Sub(m.at) >= age {
			old = i
		}
	}
	if old < 0 {
		return 0
	}
	h.moments = h.moments[old:]
	return h.moments[0].revision
}

// Maintain implements store.Store. Only one goroutine may call it.
func (s *Store) Maintain(ctx context.Context, f store.Fence) error {
	if f.Key == "" || f.Token == 0 {
		return store.Fenced(f)
	}
	resp, err := s.transact(ctx, s.holds(f), clientv3.OpGet(s.keys.identity))
	switch {
	case err != nil:
		return s.readError(err, "maintain the store")
	case !resp.Succeeded:
		return store.Fenced(f)
	}
	return errors.Join(s.keepHistoryShort(ctx, resp.Header.Revision), s.checkAlarms(ctx), s.recordLost(ctx, f), s.dropOldEntries(ctx, f))
}

// keepHistoryShort compacts old revisions, or checks that etcd does so itself.
func (s *Store) keepHistoryShort(ctx context.Context, revision int64) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	h := &s.history
	now := moment{s.now(), revision}
	if h.compactAfter > 0 {
		return s.compact(ctx, h.note(now, h.compactAfter))
	}
	old := h.note(now, keptTooLong)
	if h.warned || old == 0 || revision-old < keptTooMany {
		return nil
	}
	_, err := s.client.Get(ctx, s.keys.identity, clientv3.WithRev(old))
	if errors.Is(err, rpctypes.ErrCompacted) {
		return nil
	}
	if err != nil {
		return s.readError(err, "check for old revisions")
	}
	h.warned = true
	s.log.Warn("etcd is not compacted and will run out of space; set its --auto-compaction-retention, "+
		"or etcd.compact_after of a coordinator whose user may compact",
		"endpoints", s.client.Endpoints(), "revisions", revision-old, "kept-for", keptTooLong)
	return nil
}

// compact compacts etcd up to a revision, if that is not 0. If it must not or may not, it leaves compaction to etcd
// from then on.
func (s *Store) compact(ctx context.Context, revision int64) error {
	if revision == 0 {
		return nil
	}
	var shared bool
	var err error
	if s.history.onlyAlone {
		shared, err = s.isShared(ctx, revision)
	}
	if err == nil && !shared {
		_, err = s.client.Compact(ctx, revision)
	}
	why := "it has keys of others, whose history would be lost"
	switch {
	case errors.Is(err, rpctypes.ErrPermissionDenied): // since etcd 3.4.42, 3.5.28 and 3.6.9, only root may compact
		why = "the coordinator's user lacks the role root"
	case err != nil && !errors.Is(err, rpctypes.ErrCompacted):
		return s.readError(err, fmt.Sprintf("compact etcd to revision %d", revision))
	case !shared:
		return nil
	}
	s.history.compactAfter = 0
	s.log.Info("etcd must compact itself (--auto-compaction-retention); the coordinator does not", "reason", why)
	return nil
}

// isShared reports whether etcd has keys outside the prefix, now or at an old revision.
func (s *Store) isShared(ctx context.Context, old int64) (bool, error) {
	const noEnd = "\x00" // as the beginning of a range, it is the lowest key
	own := s.keys.prefix + "/"
	for _, revision := range []int64{0, old} {
		for _, outside := range [][2]string{{noEnd, own}, {clientv3.GetPrefixRangeEnd(own), noEnd}} {
			resp, err := s.client.Get(ctx, outside[0],
				clientv3.WithRange(outside[1]), clientv3.WithRev(revision), clientv3.WithCountOnly())
			if err != nil || resp.Count > 0 {
				return err == nil, err
			}
		}
	}
	return false, nil
}

// checkAlarms reports the alarms of etcd. It refuses writes while it is out of space.
func (s *Store) checkAlarms(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	resp, err := s.client.AlarmList(ctx)
	if err != nil {
		return s.readError(err, "list alarms")
	}
	for _, a := range resp.Alarms {
		if a.Alarm == etcdserverpb.AlarmType_NOSPACE {
			return s.readError(rpctypes.ErrNoSpace, fmt.Sprintf("alarm of member %x", a.MemberID))
		}
		s.log.Error("etcd has raised an alarm", "alarm", a.Alarm.String(), "member", fmt.Sprintf("%x", a.MemberID), "endpoints", strings.Join(s.client.Endpoints(), ","))
	}
	return nil
}

// recordLost stores when silent nodes were last seen. Otherwise this knowledge would be
// lost together with the leader.
func (s *Store) recordLost(ctx context.Context, f store.Fence) error {
	var errs []error
	for _, info := range s.silent() {
		value, err := encodeMessage(info)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		key := s.keys.node(info.GetName())
		err = s.update(ctx, f, "record the loss of node "+info.GetName(), []string{key}, func(found records) ([]clientv3.Op, error) {
			if found[key] == nil {
				return nil, nil // forgotten
			}
			was, err := decodeNode(found[key])
			if err != nil || was.GetLastSeenUnixNs() >= info.GetLastSeenUnixNs() {
				return nil, err
			}
			return []clientv3.Op{clientv3.OpPut(key, value)}, nil
		})
		if err == nil {
			s.letGo(info)
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// silent returns the last descriptions of the nodes whose lease has expired.
func (s *Store) silent() []*api.NodeInfo {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []*api.NodeInfo
	for _, h := range s.heard {
		if h.info != nil && s.now().Sub(time.Unix(0, h.info.GetLastSeenUnixNs())) > h.ttl {
			out = append(out, h.info)
		}
	}
	return out
}

// letGo drops the last description of a lost node, which is now in its record.
func (s *Store) letGo(info *api.NodeInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.heard[info.GetName()].info == info {
		delete(s.heard, info.GetName())
	}
}

// Renew implements store.Store. It deletes the leader's key in the same transaction, so
// that every candidate campaigns again and reads the new identity.
func (s *Store) Renew(ctx context.Context, f store.Fence) error {
	id, err := newIdentity()
	if err != nil {
		return err
	}
	return s.update(ctx, f, "renew the identity of the store", nil, func(records) ([]clientv3.Op, error) {
		return []clientv3.Op{clientv3.OpPut(s.keys.identity, formatIdentity(id)), clientv3.OpDelete(f.Key)}, nil
	})
}
