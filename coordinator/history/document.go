package history

import (
	"strings"
	"time"

	"fermata/protocol/api"
)

// EntryDocument is the JSON form of an entry, for the site's commands and for "fermata events". Fields may
// be added, but never renamed or removed.
type EntryDocument struct {
	Number    uint64             `json:"number"`
	Time      time.Time          `json:"time"`
	Kind      string             `json:"kind"`
	Cluster   string             `json:"cluster"`
	Node      string             `json:"node"`
	Guest     string             `json:"guest"`
	Text      string             `json:"text"`
	Operation *OperationDocument `json:"operation"` // null unless an operation has ended
}

// OperationDocument is the JSON form of an operation.
type OperationDocument struct {
	ID           string    `json:"id"`
	Kind         string    `json:"kind"`
	Cluster      string    `json:"cluster"`
	Node         string    `json:"node"`
	By           string    `json:"by"`
	Begun        time.Time `json:"begun"`
	DurationMS   float64   `json:"duration_ms"`
	State        string    `json:"state"` // running, done, failed or cancelled
	Text         string    `json:"text"`  // its result, or why it has failed
	ErrorClass   string    `json:"error_class"`
	CheckpointID string    `json:"checkpoint_id"`
}

// OfEntry converts an entry.
func OfEntry(e *api.HistoryEntry) EntryDocument {
	d := EntryDocument{
		Number: e.GetNumber(), Time: time.Unix(0, e.GetUnixNs()).UTC(), Kind: e.GetKind(),
		Cluster: e.GetCluster(), Node: e.GetNode(), Guest: e.GetGuest(), Text: e.GetText(),
	}
	if e.GetOperation() != nil {
		d.Operation = new(OfOperation(e.GetOperation()))
	}
	return d
}

// OfOperation converts an operation.
func OfOperation(op *api.Operation) OperationDocument {
	return OperationDocument{
		ID: op.GetId(), Kind: op.GetKind(), Cluster: op.GetCluster(), Node: op.GetNode(), By: op.GetBy(),
		Begun: time.Unix(0, op.GetBegunUnixNs()).UTC(), DurationMS: float64(op.GetDurationUs()) / 1000,
		State: strings.ToLower(strings.TrimPrefix(op.GetState().String(), "OPERATION_STATE_")),
		Text:  op.GetText(), ErrorClass: op.GetErrorClass(), CheckpointID: op.GetCheckpointId(),
	}
}
