scope: demo
name: n1
scope: other
