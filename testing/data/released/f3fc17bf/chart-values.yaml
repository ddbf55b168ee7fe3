dns: false
podBudget: 500
