package coordinator_test

import (
	"bytes"
	"io"
	"testing"

	"fermata/protocol/api"
	"fermata/protocol/attach"
	"fermata/protocol/fault"
	"fermata/protocol/login"
)

func (c *client) attached(cluster, guest string) (*attach.Conn, error) {
	return attach.Dial(c.rig.t.Context(), c, &api.AttachTarget{Cluster: cluster, Guest: guest, Port: 7})
}

func TestAttach_OutlastsACheckpointButNotItsIncarnation(t *testing.T) {
	c := newRig(t, "n1", "n2").ready(0)
	c.running("web", "a", "b")
	open := func(guest string) *attach.Conn {
		t.Helper()
		conn, err := c.attached("web", guest)
		if err != nil {
			t.Fatal(err)
		}
		return conn
	}
	first, second := open("b"), open("a")
	checkpoint := c.mustCheckpoint("web")
	data := bytes.Repeat([]byte("0123456"), attach.MaxDataBytes)
	go func() {
		_, _ = first.Write(data) // the reader gets the error
		_ = first.CloseWrite()
	}()
	if got, err := io.ReadAll(first); err != nil || !bytes.Equal(got, append([]byte("b on n2: "), data...)) {
		t.Errorf("got %d bytes that begin with %.20q, and %v", len(got), got, err)
	}

	if _, err := c.restart(&api.RestartRequest{Cluster: "web", Rollback: true}); err != nil {
		t.Fatal(err)
	}
	_, err := io.ReadAll(second)
	wantFault(t, err, fault.Aborted, "cluster web was restarted from "+checkpoint.GetId())

	third := open("a")
	_, err = c.attached("web", "z")
	wantFault(t, err, fault.NotFound, "cluster web has no guest z")
	if _, err := c.stopCluster("web"); err != nil {
		t.Fatal(err)
	}
	_, err = io.ReadAll(third)
	wantFault(t, err, fault.Aborted, "cluster web was stopped")
	_, err = c.attached("web", "a")
	wantFault(t, err, fault.Invalid, "cluster web is stopped")
}

func TestStart_GivesAllNodesOneNewSecret(t *testing.T) {
	l := newRig(t, "n1", "n2")
	c := l.ready(0)
	c.running("web", "a", "b")
	web := l.agents["n1"].LoginSecret()
	if len(web) != login.SecretBytes || !bytes.Equal(web, l.agents["n2"].LoginSecret()) {
		t.Errorf("the nodes have got %x and %x", web, l.agents["n2"].LoginSecret())
	}
	c.running("db", "a", "b")
	if bytes.Equal(web, l.agents["n1"].LoginSecret()) {
		t.Error("two clusters have one secret")
	}
}

func TestAttach_RelaysAnAbortAfterItsData(t *testing.T) {
	c := newRig(t, "n1").ready(0)
	c.running("web", "a")
	call, err := c.Attach(t.Context())
	for _, req := range []*api.AttachRequest{
		{Target: &api.AttachTarget{Cluster: "web", Guest: "a", Port: 7}}, {Data: []byte("half")}, {Abort: true},
	} {
		if err == nil {
			err = call.Send(req)
		}
	}
	var got []byte
	for err == nil {
		var reply *api.AttachReply
		reply, err = call.Recv()
		got = append(got, reply.GetData()...)
	}
	if string(got) != "a on n1: half" {
		t.Errorf("got %q before the error", got)
	}
	wantFault(t, err, fault.Aborted, "the caller has reset the connection")
}
