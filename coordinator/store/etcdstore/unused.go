package etcdstore

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Unused reports whether the store below prefix has no key. Its first election leaves its identity for good.
func Unused(ctx context.Context, client *clientv3.Client, prefix string) (bool, error) {
	read, err := client.Get(ctx, keysBelow(prefix).prefix+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err != nil {
		return false, fmt.Errorf("count the keys of the store: %w", Explain(client.Endpoints(), err))
	}
	return read.Count == 0, nil
}
