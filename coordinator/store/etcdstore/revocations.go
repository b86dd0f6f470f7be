package etcdstore

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/coordinator/store"
)

func (k keys) revocations() string { return k.prefix + "/revocations" }

// Revocations implements store.Store.
func (s *Store) Revocations(ctx context.Context) ([]byte, error) {
	resp, err := s.transact(ctx, nil, clientv3.OpGet(s.keys.revocations()))
	if err != nil {
		return nil, s.readError(err, "read the revocation list")
	}
	return only(resp.Responses[0]).GetValue(), nil
}

// PutRevocations implements store.Store.
func (s *Store) PutRevocations(ctx context.Context, f store.Fence, list []byte, check func([]byte) error) error {
	key := s.keys.revocations()
	return s.update(ctx, f, "store the revocation list", []string{key}, func(found records) ([]clientv3.Op, error) {
		return []clientv3.Op{clientv3.OpPut(key, string(list))}, check(found[key].GetValue())
	})
}
