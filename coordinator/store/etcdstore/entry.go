package etcdstore

import (
	"context"
	"errors"
	"path"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/coordinator/store"
	"fermata/protocol/api"
)

// PutEntry implements store.Store.
func (s *Store) PutEntry(ctx context.Context, f store.Fence, e *api.HistoryEntry, routine bool) error {
	if err := store.CheckEntry(e); err != nil {
		return err
	}
	value, err := encodeMessage(e)
	if err != nil {
		return err
	}
	return s.update(ctx, f, "add to the history", nil, func(records) ([]clientv3.Op, error) {
		return []clientv3.Op{clientv3.OpPut(s.keys.entry(routine, e.GetNumber()), value)}, nil
	})
}

// Entries implements store.Store. An entry that cannot be read is returned with the reason as its text,
// so that it hides no others and its number is not used again.
func (s *Store) Entries(ctx context.Context, after uint64, last int) ([]*api.HistoryEntry, error) {
	var gets []clientv3.Op
	for _, routine := range []bool{true, false} {
		gets = append(gets, clientv3.OpGet(s.keys.entry(routine, after+1),
			clientv3.WithRange(clientv3.GetPrefixRangeEnd(s.keys.entries(routine))),
			clientv3.WithSort(clientv3.SortByKey, clientv3.SortDescend), clientv3.WithLimit(int64(last))))
	}
	resp, err := s.transact(ctx, nil, gets...)
	if err != nil {
		return nil, s.readError(err, "read the history")
	}
	var all []*api.HistoryEntry
	for _, r := range resp.Responses {
		for _, kv := range r.GetResponseRange().GetKvs() {
			e := &api.HistoryEntry{}
			if err := decodeMessage(kv, e); err != nil {
				number, _ := strconv.ParseUint(path.Base(string(kv.Key)), 10, 64)
				e = &api.HistoryEntry{Number: number, Kind: "unreadable", Text: err.Error()}
			}
			all = append(all, e)
		}
	}
	return store.NewestEntries(all, last), nil
}

// dropOldEntries keeps the history within its limits.
func (s *Store) dropOldEntries(ctx context.Context, f store.Fence) error {
	return errors.Join(s.dropOld(ctx, f, s.keys.entries(true)), s.dropOld(ctx, f, s.keys.entries(false)))
}

func (s *Store) dropOld(ctx context.Context, f store.Fence, prefix string) error {
	const what = "shorten the history"
	resp, err := s.transact(ctx, nil, clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly()))
	if err != nil {
		return s.readError(err, what)
	}
	kvs := resp.Responses[0].GetResponseRange().GetKvs()
	if len(kvs) <= store.MaxEntries {
		return nil
	}
	oldestKept := string(kvs[len(kvs)-store.MaxEntries].Key)
	return s.update(ctx, f, what, nil, func(records) ([]clientv3.Op, error) {
		return []clientv3.Op{clientv3.OpDelete(prefix, clientv3.WithRange(oldestKept))}, nil
	})
}
