// Package life owns the state of a cluster. Five fields of its record hold that state: State, Desired, Waiting,
// Recovery and Job. Only this package changes them. It reads no clock and does no I/O.
//
//   - [Of] names the state of a record.
//   - [Apply] returns the record after an [Event], or refuses the event.
//   - A [Precondition] says whether a decision still holds when its cluster has been claimed.
//   - rules.go says which commands a state admits, and what the leader does without a command.
//   - A [Ladder] chooses the checkpoints with which a cluster is saved before its guests end. Drains learn of each
//     other's failures through [Ladders].
//
// To raise a cluster is to start or restart it. An operator may begin a raise or a stop in every state in which no
// other one is in progress. The diagram shows the usual ways:
//
//	            BeginRaise             FinishRaise            NoteRecovery
//	Stopped ───────────────▶ Starting ─────────────▶ Running ◀────────────▶ Failed
//	   ▲                      ▲ │ ▲ ▲                 │   │                   │
//	   │          FailRaise   │ ▼ │ └─────────────────│───│───────────────────┘
//	   │                     Down │         BeginStop │   │ EndAttempt
//	   │       GiveUpWaiting  ▲   │                   ▼   ▼
//	   │                     Waiting ◀────────── Stopping ◀── Orphaned
//	   │                               FinishStop   │ │ │
//	   └────────────────────────────────────────────┘ │ └──▶ Broken
//	                                                  └────▶ BetweenAttempts
//
// A raise that fails leads to Down only if the cluster should run. Otherwise it leads back to Waiting or Stopped, or to
// Broken if guests may remain.
//
// Invariants, which model_test.go checks for all short sequences of events and changes of leader:
//
//  1. Starting and Stopping last exactly as long as their operation is in the store.
//  2. After an operator's stop, no guest starts until an operator or a job asks for that.
//  3. A waiting cluster names a checkpoint, and the leader restarts it from no older one.
//  4. The leader starts no guests of a waiting cluster beside unfenced ones that reach the outside.
//  5. A waiting cluster waits only for nodes on which its guests may have run and that have not confirmed their end.
//  6. The guests of an attempt that has ended are stopped, and those of the next attempt are not.
package life
