# A patch for the StatefulSet: its pods mount their volumes, but run no node. See service/deploy/README.md.
spec:
  template:
    spec:
      # As a container's first process, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
        - name: lease
          command: [sleep, infinity]
          args: null
          startupProbe: null
          livenessProbe: null
          readinessProbe: null
