package coordinator

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/hashicorp/go-hclog"
	clientv3 "go.etcd.io/etcd/client/v3"

	"fermata/coordinator/store/etcdstore"
	"fermata/protocol/fault"
	"fermata/protocol/identity"
)

// Validate reports every problem of the settings at once.
func (e *Etcd) Validate() error { return e.validate() }

// Try logs in to an external etcd and reads from it, as a coordinator would. It writes nothing, and gives up
// when ctx ends.
func (e *Etcd) Try(ctx context.Context) (err error) {
	defer func() {
		if err != nil && ctx.Err() != nil {
			err = fault.New(fault.Unavailable, "etcd does not answer: %s",
				strings.Join(etcdstore.Reach(context.WithoutCancel(ctx), e.Endpoints), ", "))
		}
	}()
	c := Coordinator{cfg: Config{Etcd: *e}, log: hclog.NewNullLogger()}
	client, err := c.connectEtcd(ctx)
	if err != nil {
		return err
	}
	if _, err = etcdstore.New(etcdstore.Config{Client: client, Prefix: e.Prefix}); err == nil {
		_, err = client.Get(ctx, cmp.Or(e.Prefix, "/fermata")+"/", clientv3.WithPrefix(), clientv3.WithCountOnly())
		err = etcdstore.Explain(e.Endpoints, err)
	}
	return errors.Join(err, client.Close())
}

// InstallationID returns what a coordinator with this identity records in its repository as the owner. id is
// nil without TLS.
func InstallationID(id *identity.Identity) string {
	c := Coordinator{cfg: Config{Identity: id, Advertise: "unused"}}
	return c.installation().ID
}
