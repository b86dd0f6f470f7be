package etcdstore_test

import (
	"errors"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"fermata/coordinator/etcdembed/etcdtest"
	"fermata/coordinator/store/etcdstore"
)

// compacts maintains a store for so long that it would compact, and reports whether it has.
func compacts(t *testing.T, client *clientv3.Client, onlyAlone bool) bool {
	t.Helper()
	s, now := openAt(t, client, etcdstore.Config{CompactAfter: time.Minute, CompactOnlyAlone: onlyAlone})
	f := elect(t, client, "", "lease")
	for range 3 {
		if err := s.Maintain(t.Context(), f); err != nil {
			t.Fatal(err)
		}
		now.pass(2 * time.Minute)
	}
	_, err := client.Get(t.Context(), "/fermata/store", clientv3.WithRev(1))
	return errors.Is(err, rpctypes.ErrCompacted)
}

func TestMaintain_LeavesTheHistoryOfOthersAlone(t *testing.T) {
	for _, tc := range []struct {
		key             string
		onlyAlone, want bool
	}{
		{"/fermata/other", true, true},
		{"/fermata-test/store", true, false},
		{"/registry/pods", true, false},
		{"/registry/pods", false, true},
	} {
		client := etcdtest.Client(t)
		if _, err := client.Put(t.Context(), tc.key, ""); err != nil {
			t.Fatal(err)
		}
		if got := compacts(t, client, tc.onlyAlone); got != tc.want {
			t.Errorf("with key %s, only alone %t: compacted %t", tc.key, tc.onlyAlone, got)
		}
	}
}

func TestMaintain_NeedsOnlyTheRoleForItsPrefix(t *testing.T) {
	admin, ctx := etcdtest.Client(t), t.Context()
	for _, name := range []string{"root", "fermata"} {
		_, roleErr := admin.RoleAdd(ctx, name)
		_, userErr := admin.UserAdd(ctx, name, "secret")
		_, grantErr := admin.UserGrantRole(ctx, name, name)
		if err := errors.Join(roleErr, userErr, grantErr); err != nil {
			t.Fatal(err)
		}
	}
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	_, grantErr := admin.RoleGrantPermission(ctx, "fermata", "/fermata/", "/fermata0", readWrite)
	if _, err := admin.AuthEnable(ctx); err != nil || grantErr != nil {
		t.Fatal(err, grantErr)
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: admin.Endpoints(), Username: "fermata", Password: "secret", Logger: zap.NewNop(),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = client.Close() }()
	for _, onlyAlone := range []bool{true, false} {
		if compacts(t, client, onlyAlone) {
			t.Error("a user without the role root has compacted etcd")
		}
	}
}
