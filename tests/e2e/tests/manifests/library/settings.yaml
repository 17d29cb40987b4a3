apiVersion: v1
kind: ConfigMap
metadata: {name: catalog}
data:
  LOAN_DAYS: "21"
  MOTD: ""
  branches.toml: |
    [[branch]]
    name = "Südstadt"
    opens = "09:00"
binaryData: {favicon.ico: AAABAA==}
---
apiVersion: v1
kind: Secret
metadata: {name: loans-db}
data: {user: Y2F0YWxvZw==}
stringData: {password: not-a-real-password}
