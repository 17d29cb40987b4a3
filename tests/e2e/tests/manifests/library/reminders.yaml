apiVersion: batch/v1
kind: CronJob
metadata: {name: reminders}
spec:
  schedule: 40 6 * * 1-5
  jobTemplate:
    spec:
      ttlSecondsAfterFinished: 7200
      template:
        spec:
          restartPolicy: OnFailure
          containers:
          - name: remind
            image: registry.test/library/catalog:latest
            command: [catalog, remind, --overdue-days=3]
