package etcdstore

import (
	"encoding/json"
	"fmt"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"fermata/coordinator/store"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/fencing"
)

// recordVersion is the version of every JSON record here. Other versions are refused,
// because an older coordinator must not rewrite records that it does not understand.
const recordVersion = 1

type clusterRecord struct {
	Version     int               `json:"version"`
	CreatedNs   int64             `json:"created_unix_ns"`
	State       string            `json:"state"`
	Reason      string            `json:"reason,omitempty"`
	Incarnation uint64            `json:"incarnation"`
	Assignments map[string]string `json:"assignments,omitempty"`
	Since       uint64            `json:"life,omitempty"`

	Desired  api.ClusterState `json:"desired,omitempty"`
	Fencing  fencing.Policy   `json:"fencing,omitempty"`
	Replaced fencing.Policy   `json:"replaced,omitempty"`
	Lineage  store.Lineage    `json:"lineage,omitzero"`

	Checkpoints *checkpointsRecord `json:"checkpoints,omitempty"`
	Retention   store.Retention    `json:"retention,omitempty"`
	Tier        store.Tier         `json:"tier,omitzero"`
	Trickle     store.Trickle      `json:"trickle,omitzero"`
	Recovery    store.Recovery     `json:"recovery,omitzero"`
	Waiting     store.Waiting      `json:"waiting,omitzero"`
	Reliability store.Reliability  `json:"reliability,omitzero"`
	Job         store.Job          `json:"job,omitzero"`
	Completed   store.Completions  `json:"completed,omitempty"`

	StandardDevices bool `json:"standard_devices,omitempty"`
}

type checkpointsRecord struct {
	LastNs   int64  `json:"last_unix_ns,omitempty"`
	CostNs   int64  `json:"cost_ns,omitempty"`
	LostNs   int64  `json:"lost_ns,omitempty"`
	Failures int    `json:"failures,omitempty"`
	TriedNs  int64  `json:"tried_unix_ns,omitempty"`
	Reason   string `json:"reason,omitempty"`

	Full        store.Estimate `json:"full,omitzero"`
	Incremental store.Estimate `json:"incremental,omitzero"`
}

type operationRecord struct {
	Version   int    `json:"version"`
	ID        string `json:"id"`
	Kind      string `json:"kind"`
	Epoch     uint64 `json:"epoch,omitempty"`
	Phase     []byte `json:"phase,omitempty"`
	StartedNs int64  `json:"started_unix_ns"`
	By        string `json:"by,omitempty"`
}

// messageRecord holds a node or an entry of the history, as protobuf JSON.
type messageRecord struct {
	Version int             `json:"version"`
	Info    json.RawMessage `json:"info"`
}

func encode(record any) (string, error) {
	data, err := json.Marshal(record)
	if err != nil {
		return "", fmt.Errorf("encode record: %w", err)
	}
	return string(data), nil
}

// decode checks the version of a JSON record and decodes it.
func decode(kv *mvccpb.KeyValue, record any) error {
	var head struct {
		Version int `json:"version"`
	}
	if err := json.Unmarshal(kv.Value, &head); err != nil {
		return store.Corrupt(string(kv.Key), err)
	}
	if head.Version != recordVersion {
		return fault.New(fault.Mismatch, "read %s: record version %d, this program supports %d", kv.Key, head.Version, recordVersion)
	}
	if err := json.Unmarshal(kv.Value, record); err != nil {
		return store.Corrupt(string(kv.Key), err)
	}
	return nil
}

func encodeCluster(c store.Cluster) (string, error) {
	r := clusterRecord{
		Version:     recordVersion,
		CreatedNs:   unixNs(c.Created),
		State:       c.State.String(),
		Reason:      c.Reason,
		Incarnation: c.Incarnation,
		Assignments: c.Assignments,
		Since:       c.Since,

		Desired: c.Desired, Fencing: c.Fencing, Replaced: c.Replaced, Lineage: c.Lineage,
		Recovery: c.Recovery, Reliability: c.Reliability, Job: c.Job, Completed: c.Completed, Waiting: c.Waiting,
		StandardDevices: c.StandardDevices, Tier: c.Tier, Trickle: c.Trickle, Retention: c.Retention,
	}
	if k := c.Checkpoints; k != (store.Checkpoints{}) {
		r.Checkpoints = &checkpointsRecord{
			LastNs: unixNs(k.Last), CostNs: int64(k.Cost), Failures: k.Failures, TriedNs: unixNs(k.Tried), Reason: k.Reason,
			Full: k.Full, Incremental: k.Incremental, LostNs: int64(k.Lost),
		}
	}
	return encode(r)
}

// decodeCluster combines the three records of a cluster. spec and epoch may be absent.
func decodeCluster(name string, kv, spec, epoch *mvccpb.KeyValue) (store.Cluster, error) {
	var r clusterRecord
	if err := decode(kv, &r); err != nil {
		return store.Cluster{}, err
	}
	state, known := api.ClusterState_value[r.State]
	if !known {
		return store.Cluster{}, store.Corrupt(string(kv.Key), fmt.Errorf("state %q", r.State))
	}
	c := store.Cluster{
		Name:        name,
		Created:     fromUnixNs(r.CreatedNs),
		State:       api.ClusterState(state),
		Reason:      r.Reason,
		Incarnation: r.Incarnation,
		Assignments: r.Assignments,
		Since:       r.Since,

		Desired: r.Desired, Fencing: r.Fencing, Replaced: r.Replaced, Lineage: r.Lineage,
		Recovery: r.Recovery, Reliability: r.Reliability, Job: r.Job, Completed: r.Completed, Waiting: r.Waiting,
		StandardDevices: r.StandardDevices, Tier: r.Tier, Trickle: r.Trickle, Retention: r.Retention,
	}
	if k := r.Checkpoints; k != nil {
		c.Checkpoints = store.Checkpoints{
			Last: fromUnixNs(k.LastNs), Cost: time.Duration(k.CostNs), Failures: k.Failures, Tried: fromUnixNs(k.TriedNs), Reason: k.Reason,
			Full: k.Full, Incremental: k.Incremental, Lost: time.Duration(k.LostNs),
		}
	}
	if spec != nil {
		c.Spec = spec.Value
	}
	var err error
	c.Epoch, err = decodeEpoch(epoch)
	return c, err
}

// decodeEpoch returns the last epoch used, or zero if there was none.
func decodeEpoch(kv *mvccpb.KeyValue) (uint64, error) {
	if kv == nil {
		return 0, nil
	}
	n, err := strconv.ParseUint(string(kv.Value), 10, 64)
	if err != nil {
		return 0, store.Corrupt(string(kv.Key), err)
	}
	return n, nil
}

func encodeOperation(op store.Operation) (string, error) {
	return encode(operationRecord{
		Version:   recordVersion,
		ID:        op.ID,
		Kind:      string(op.Kind),
		Epoch:     op.Epoch,
		Phase:     op.Phase,
		StartedNs: unixNs(op.Started),
		By:        op.By,
	})
}

func decodeOperation(cluster string, kv *mvccpb.KeyValue) (store.Operation, error) {
	var r operationRecord
	if err := decode(kv, &r); err != nil {
		return store.Operation{}, err
	}
	return store.Operation{
		ID:      r.ID,
		Kind:    store.Kind(r.Kind),
		Cluster: cluster,
		Epoch:   r.Epoch,
		Phase:   r.Phase,
		Started: fromUnixNs(r.StartedNs),
		By:      r.By,
	}, nil
}

func encodeMessage(m proto.Message) (string, error) {
	data, err := protojson.Marshal(m)
	if err != nil {
		return "", fmt.Errorf("encode record: %w", err)
	}
	return encode(messageRecord{Version: recordVersion, Info: data})
}

func decodeMessage(kv *mvccpb.KeyValue, m proto.Message) error {
	var r messageRecord
	if err := decode(kv, &r); err != nil {
		return err
	}
	// A newer program may have added fields. They must not make the record unreadable.
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(r.Info, m); err != nil {
		return store.Corrupt(string(kv.Key), err)
	}
	return nil
}

func decodeNode(kv *mvccpb.KeyValue) (*api.NodeInfo, error) {
	info := &api.NodeInfo{}
	return info, decodeMessage(kv, info)
}

// unixNs and fromUnixNs preserve the zero time, which cannot be expressed in nanoseconds.
func unixNs(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixNano()
}

func fromUnixNs(ns int64) time.Time {
	if ns == 0 {
		return time.Time{}
	}
	return time.Unix(0, ns)
}
