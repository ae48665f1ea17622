scope: demo
name: n1
raft: [
postgresql: }
